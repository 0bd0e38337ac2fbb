package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/base/human"
	"outlog/internal/base/retry"
	"outlog/internal/engine/dispatch"
	"outlog/internal/engine/parked"
	"outlog/internal/fleet/headquarters"
	"outlog/internal/service/program"
	runner "outlog/internal/service/run"
	"outlog/internal/upkeep/delivery"
	"outlog/outbox"
	"outlog/store"
)

type explainCmd struct {
	dataDir
	jsonFlag
	What string `arg:"" name:"event" help:"Id of an event (outlog's or the application's), id of an aggregate (also TYPE/ID), or a position."`
}

// Run prints the history of one event, or of each event of an aggregate.
func (c *explainCmd) Run(ctx context.Context, out output, service *runner.Config) error {
	db, err := c.log().OpenReader(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	held, err := c.heldRow(ctx, db, service)
	if err != nil {
		return err
	}
	list, more, err := admin.Explain(ctx, db, c.What)
	if held != "" && errors.Is(err, outbox.ErrNotFound) {
		return errors.New(held)
	}
	if errors.Is(err, outbox.ErrNotFound) && admin.CheckKnown(ctx, db.Reader(), c.What) == nil {
		return fmt.Errorf("%s is a target, not an event; `outlog deliveries --target %s` lists its failed events", human.Printable(c.What), human.Word(c.What))
	}
	if held != "" {
		fmt.Fprintln(out.Err, "outlog:", inDir(held, c.Dir))
	}
	if err != nil {
		return err
	}
	if more > 0 {
		defer fmt.Fprintln(out.Err, inDir(fmt.Sprintf("outlog: there are %d more; %s", more, strings.Join(rest(list), ", ")), c.Dir))
	}
	if !c.JSON {
		if err := errors.Join(c.noteOtherPosition(ctx, db, list, out.Err), c.noteOtherID(ctx, db, list, out.Err)); err != nil {
			return err
		}
	}
	prog, err := programOf(ctx, db)
	if err != nil {
		return err
	}
	return show(out.Out, c.JSON, list, func(w io.Writer, list []admin.Explanation) error { return c.print(w, list, prog.Words, service) })
}

// rest are the commands that list the events beyond those that were shown.
func rest(list []admin.Explanation) (commands []string) {
	shown := map[string]int{}
	for _, x := range list {
		aggregate := x.AggregateType + "/" + x.AggregateID
		shown[aggregate]++
		if shown[aggregate] == admin.MaxEvents {
			commands = append(commands, fmt.Sprintf("`outlog events --aggregate %s --after %d` lists them", human.Word(aggregate), x.Position))
		}
	}
	return commands
}

// heldRow describes an application row that has this id or aggregate and is not in the log. It
// returns "" if there is none.
func (c *explainCmd) heldRow(ctx context.Context, db *store.DB, service *runner.Config) (string, error) {
	h, found, err := admin.FindRow(ctx, db, c.What)
	if !found {
		return "", err
	}
	return fmt.Sprintf("row %d of %s is not in the log, it is %s: %s; see `outlog intake list`", h.Number, human.Printable(hideVariables(service, h.Source)), h.State, human.Printable(h.Reason)), err
}

// noteOtherID points out that actions would choose another event than those that are shown.
func (c *explainCmd) noteOtherID(ctx context.Context, db *store.DB, list []admin.Explanation, w io.Writer) error {
	ids, err := admin.EventIDs(ctx, db, c.What)
	if len(ids) == 1 && !slices.ContainsFunc(list, func(x admin.Explanation) bool { return x.EventID == ids[0] }) {
		fmt.Fprintf(w, "outlog: %s is also an id of the event %s, which retry, discard and resend would choose\n", human.Printable(c.What), ids[0])
	}
	return err
}

// noteOtherPosition points out that a number was read as an aggregate id, if a
// different event is at that position.
func (c *explainCmd) noteOtherPosition(ctx context.Context, db *store.DB, list []admin.Explanation, w io.Writer) error {
	position, err := strconv.ParseInt(c.What, 10, 64)
	if err != nil || slices.ContainsFunc(list, func(x admin.Explanation) bool { return x.Position == position }) {
		return nil
	}
	r, err := outbox.AtFrom(ctx, db.Reader(), position)
	if errors.Is(err, outbox.ErrNotFound) {
		return nil
	}
	if err == nil {
		_, err = fmt.Fprintln(w, inDir(fmt.Sprintf("outlog: the event at position %d is another one; `outlog explain %s` shows it", position, human.Word(r.EventID)), c.Dir))
	}
	return err
}

func (c *explainCmd) print(w io.Writer, list []admin.Explanation, words program.Words, service *runner.Config) error {
	for i := range list {
		if i > 0 {
			fmt.Fprintln(w)
		}
		if err := printExplanation(w, &list[i], c.Dir, words, service); err != nil {
			return err
		}
	}
	return nil
}

// printExplanation prints one event. service may be nil.
func printExplanation(w io.Writer, x *admin.Explanation, dir string, words program.Words, service *runner.Config) error {
	t := newTable(w)
	printEvent(t, &x.Event)
	if x.TraceID != "" {
		fmt.Fprintf(t, "trace\t%s\n", x.TraceID)
	}
	if from, ok := headquarters.OriginOf(x.Headers); ok {
		fmt.Fprintf(t, "from\t%s, its position %s\n", human.Printable(from.Site), human.Printable(from.Position))
	}
	printLinks(t, "caused by", x.Causes)
	if began, own := x.Began(); own {
		fmt.Fprintf(t, "occurred\t%s\nimported\t%s%s\n", stamp(began), stamp(x.CreatedAt), later(x, x.CreatedAt))
	} else {
		fmt.Fprintf(t, "%s\t%s\n", words.Stored, stamp(x.CreatedAt))
	}
	published := x.Relay.State
	if at := x.Relay.PublishedAt; at != nil {
		published = fmt.Sprintf("published %s%s, stream sequence %d", stamp(*at), later(x, *at), x.Relay.StreamSeq)
	}
	place := "relay"
	if x.Relay.State == "received" {
		place, published = "mirror", "received from the stream"
	}
	if x.Relay.State != "unpublished" {
		printFate(t, x.EventID, place, published, x.Relay.Parked, &x.Relay.Trouble, dir)
	}
	if h := x.Headquarters; h != nil {
		sent := h.State + ": not at headquarters"
		if h.PublishedAt != nil {
			sent = fmt.Sprintf("stored at headquarters %s%s", stamp(*h.PublishedAt), later(x, *h.PublishedAt))
		}
		printFate(t, x.EventID, parked.Upstream, sent, h.Parked, &h.Trouble, dir)
	}
	for i := range x.Consumers {
		c := x.Consumers[i]
		c.History = c.Timeline()
		printFate(t, x.EventID, c.Name, inDir(fateText(x, &c, words, rateOf(service, c.Name)), dir), nil, &c.Trouble, dir)
	}
	printLinks(t, "led to", x.Effects)
	return t.Flush()
}

// rateOf returns a target's rate, which is zero if it has none or the settings are unknown.
func rateOf(service *runner.Config, name string) dispatch.Rate {
	if service != nil {
		if t, err := service.Target(name); err == nil {
			return t.Rate
		}
	}
	return dispatch.Rate{}
}

// fateText says what has become of an event at a consumer, whose rate is zero if it has none.
func fateText(x *admin.Explanation, c *admin.Fate, words program.Words, rate dispatch.Rate) string {
	switch c.Is {
	case "":
		return "passed over: it takes no events of this type, or began later"
	case delivery.Delivered:
		text := words.Finished
		if c.AppliedAt != nil {
			text += " " + stamp(*c.AppliedAt) + later(x, *c.AppliedAt)
		}
		if c.AppliedAt != nil && c.Attempts > 1 {
			text += fmt.Sprint(", at attempt ", c.Attempts)
		}
		return text
	case delivery.Skipped:
		if c.Overtaken {
			return "not sent: " + c.Describe()
		}
		return words.Skipped(c)
	case delivery.Dead:
		return parkedText(x.EventID, c.Name, c.Parked, &c.Trouble)
	case delivery.Waiting, delivery.Failing:
		return waitText(x.EventID, c, words, c.WaitsForRate(rate, time.Now()))
	}
	return c.State
}

// waitText says what a waiting or failing event waits for. limit describes a rate that holds it back.
func waitText(id string, c *admin.Fate, words program.Words, limit string) string {
	p := c.Parked
	planned := p != nil && p.NextAttemptAt != nil
	switch {
	case c.LeasedUntil != nil:
		return "running: " + c.Describe() + c.LeaseAdvice(id)
	case c.DelayedUntil != nil:
		return fmt.Sprintf("%s, %s; %s", outbox.WaitsForTime, stamp(*c.DelayedUntil), delayedAdvice(id, c.Name))
	case c.Interrupted:
		return "waiting: " + c.Describe()
	case planned && c.Paused:
		return fmt.Sprintf("waiting, because %s is paused; `outlog resume %s` continues", c.Name, human.Word(c.Name))
	case planned && c.Failing && p.NextAttemptAt.Before(time.Now()):
		return "failing, and its retry is due; " + cmp.Or(limit, "`outlog status` shows whether deliveries are stopped or stalled")
	case limit != "":
		return "waiting for its turn: " + limit
	case planned && c.Failing && p.Attempts == 0:
		return fmt.Sprintf("failing, with no attempt counted; next one %s: %s", stamp(*p.NextAttemptAt), retry.FirstLine(p.LastError))
	case p != nil:
		return parkedText(id, c.Name, p, &c.Trouble)
	}
	return words.Pending(c)
}

// later formats the time since the event began, if the clocks allow.
func later(x *admin.Explanation, at time.Time) string {
	began, _ := x.Began()
	if d := at.Sub(began); d >= 0 {
		return fmt.Sprintf(", %s later", human.Duration(d))
	}
	return ""
}

// printFate prints what became of an event at one place, and how.
func printFate(t io.Writer, id, name, fate string, parked *consumer.Parked, trouble *admin.Trouble, dir string) {
	if parked != nil {
		fate = inDir(parkedText(id, name, parked, trouble), dir)
	}
	fmt.Fprintf(t, "%s\t%s\n", human.Printable(name), human.Printable(fate))
	for _, a := range trouble.History {
		a.Outcome = todaysWord(a.Outcome)
		fmt.Fprintf(t, "\t  %s %s\n", stamp(a.At), attemptText(&a))
		printDetails(t, &a)
	}
	if trouble.Waiting > 0 {
		fmt.Fprintf(t, "\t  later events of its aggregate wait for it: %d\n", trouble.Waiting)
	}
}

func parkedText(id, place string, p *consumer.Parked, trouble *admin.Trouble) string {
	switch {
	case p.State == "blocked" && trouble.WaitsFor != nil:
		w := trouble.WaitsFor
		return strings.TrimSuffix(fmt.Sprintf("waits for %s at position %d: %s", w.EventID, w.Position, retry.FirstLine(trouble.Why)), ": ")
	case p.State == "running":
		return "running: an attempt has begun or is about to, and has no result yet"
	case p.State == "dead":
		here := human.Word(id) + " --target " + human.Word(place) // elsewhere it may be dead for another reason
		return fmt.Sprintf("dead at attempt %d; `outlog retry %s` tries again, `outlog discard %s --reason TEXT` gives it up", p.Attempts, here, here)
	case p.State == "delayed" && p.LastError == outbox.WaitsForTime && p.NextAttemptAt != nil:
		return fmt.Sprintf("%s, %s; %s", p.LastError, stamp(*p.NextAttemptAt), delayedAdvice(id, place))
	case p.NextAttemptAt != nil && p.NextAttemptAt.Before(time.Now()):
		return "waiting for its turn; `outlog status` shows whether deliveries are stalled"
	case p.NextAttemptAt != nil && p.Attempts == 0:
		return strings.TrimSuffix(fmt.Sprintf("waiting, next attempt %s: %s", stamp(*p.NextAttemptAt), retry.FirstLine(p.LastError)), ": ")
	case p.NextAttemptAt != nil:
		return fmt.Sprintf("%s after attempt %d, next one %s; `outlog retry %s --target %s` sends it now",
			p.State, p.Attempts, stamp(*p.NextAttemptAt), human.Word(id), human.Word(place))
	default:
		return p.State + ": " + retry.FirstLine(p.LastError)
	}
}

// delayedAdvice names the commands that end the wait of a delayed event.
func delayedAdvice(id, place string) string {
	here := human.Word(id) + " --target " + human.Word(place)
	return fmt.Sprintf("`outlog retry %s` sends it now, `outlog discard %s --reason TEXT` cancels it", here, here)
}

func printLinks(t io.Writer, what string, links []admin.Link) {
	for _, l := range links {
		fmt.Fprintf(t, "%s\t%s %s of %s/%s\n", what, human.Printable(l.EventID), human.Printable(l.Type), human.Printable(l.AggregateType), human.Printable(l.AggregateID))
	}
}
