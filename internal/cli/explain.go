package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"outlog/internal/admin"
	"outlog/internal/base/human"
	"outlog/internal/base/private"
	"outlog/internal/engine/parked"
	"outlog/internal/fleet/headquarters"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/service/program"
	runner "outlog/internal/service/run"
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
	list, cut, err := admin.Explain(ctx, db, c.What)
	if held != "" && errors.Is(err, outbox.ErrNotFound) {
		return errors.New(held)
	}
	if errors.Is(err, outbox.ErrNotFound) && admin.CheckKnown(ctx, private.Reader(db), c.What) == nil {
		return fmt.Errorf("%s is a target, not an event; `outlog deliveries --target %s` lists its failed events", human.Printable(c.What), human.ShellQuote(c.What))
	}
	if held != "" {
		fmt.Fprintln(out.Err, "outlog:", inDir(held, c.Dir))
	}
	if err != nil {
		return err
	}

	for _, a := range cut {
		defer out.note(c.Dir, fmt.Sprintf("these are the newest %d events, and any older one that blocks them; `%s` lists all", admin.MaxEvents, admin.ListCommand(a)))
	}
	if !c.JSON {
		positionErr := c.noteOtherPosition(ctx, db, list, out.Err)
		idErr := c.noteOtherID(ctx, db, list, out.Err)
		if err := errors.Join(positionErr, idErr); err != nil {
			return err
		}
	}

	prog, err := programOf(ctx, db)
	if err != nil {
		return err
	}
	return show(out.Out, c.JSON, list, func(w io.Writer, list []admin.Explanation) error { return c.print(w, list, prog.Words, service) })
}

// describeHeldRow describes an application's row that matches the argument, but was not
// imported. It returns "" if there is no such row.
func (c *explainCmd) heldRow(ctx context.Context, db *store.DB, service *runner.Config) (string, error) {
	h, found, err := admin.FindRow(ctx, db, c.What)
	if !found {
		return "", err
	}
	return fmt.Sprintf("row %d of %s is not in the log, it is %s: %s; see `outlog intake list`", h.Number, human.Printable(hideVariables(service, h.Source)), h.State, human.Printable(h.Reason)), err
}

// noteAmbiguousID prints a note if the argument is also the id of an event that is not shown.
// retry, discard and resend would act on that event.
func (c *explainCmd) noteOtherID(ctx context.Context, db *store.DB, list []admin.Explanation, w io.Writer) error {
	ids, err := admin.EventIDs(ctx, db, c.What)
	if len(ids) == 1 && !slices.ContainsFunc(list, func(x admin.Explanation) bool { return x.EventID == ids[0] }) {
		fmt.Fprintf(w, "outlog: %s is also an id of the event %s, which retry, discard and resend would choose\n", human.Printable(c.What), ids[0])
	}
	return err
}

// noteAmbiguousPosition prints a note if a numeric argument was understood as an id, although
// it is also the position of another event.
func (c *explainCmd) noteOtherPosition(ctx context.Context, db *store.DB, list []admin.Explanation, w io.Writer) error {
	position, err := strconv.ParseInt(c.What, 10, 64)
	if err != nil {
		return nil // The argument is not a number.
	}
	isShown := slices.ContainsFunc(list, func(e admin.Explanation) bool { return e.Position == position })
	if isShown {
		return nil
	}

	r, err := outbox.AtFrom(ctx, private.Reader(db), position)
	if errors.Is(err, outbox.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}

	note := fmt.Sprintf("outlog: the event at position %d is another one; `outlog explain %s` shows it", position, human.ShellQuote(r.EventID))
	_, err = fmt.Fprintln(w, inDir(note, c.Dir))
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

// printExplanation prints one event, and its state at each relay and consumer. config may be
// nil.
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
	printRelayStates(t, x, dir)

	for i := range x.Consumers {
		c := x.Consumers[i]
		c.History = c.Timeline()
		c.Account = withTarget(c.Account, service)
		printFate(t, c.Name, fateText(x, &c, words), &c.Trouble, dir)
	}
	printLinks(t, "led to", x.Effects)
	return t.Flush()
}

// printRelayStates prints whether an event has reached the stream and headquarters.
func printRelayStates(t io.Writer, x *admin.Explanation, dir string) {
	name := "relay"
	state := x.Relay.State
	if at := x.Relay.PublishedAt; at != nil {
		state = "published " + stamp(*at) + later(x, *at)
		if x.Relay.StreamSeq > 0 { // Pruning removes the record of the sequence.
			state += fmt.Sprintf(", stream sequence %d", x.Relay.StreamSeq)
		}
	}
	if x.Relay.State == "received" {
		name = "mirror"
		state = "received from the stream"
	}
	if x.Relay.State != "unpublished" {
		printFate(t, name, publicationText(&x.Relay, state), &x.Relay.Trouble, dir)
	}

	if upload := x.Headquarters; upload != nil {
		state := upload.State + ": not at headquarters"
		if at := upload.PublishedAt; at != nil {
			state = fmt.Sprintf("stored at headquarters %s%s", stamp(*at), later(x, *at))
		}
		printFate(t, parked.Upstream, publicationText(upload, state), &upload.Trouble, dir)
	}
}

// withTargetSettings adds the target's rate limit and kind to the explanation of a delivery, if
// the settings are known. config may be nil.
func withTarget(a admin.Account, service *runner.Config) admin.Account {
	if service == nil {
		return a
	}
	target, err := service.Target(a.Target)
	if err != nil {
		return a
	}
	return a.WithTarget(target.Rate, target.Describe().IsPull)
}

// deliveryText describes the state of an event at one consumer.
func fateText(x *admin.Explanation, c *admin.Fate, words program.Words) string {
	if c.Account.State != delivery.Delivered {
		return accountText(c.Account)
	}

	text := words.Finished
	if c.AppliedAt != nil {
		text += " " + stamp(*c.AppliedAt) + later(x, *c.AppliedAt)
	}
	if c.AppliedAt != nil && c.Attempts > 1 {
		text += fmt.Sprint(", at attempt ", c.Attempts)
	}
	return text
}

// publicationText says why an event is parked at a relay. It returns fallback if the event is
// not parked.
func publicationText(p *admin.Publication, unparked string) string {
	if p.Account == nil {
		return unparked
	}
	return accountText(*p.Account)
}

// accountText returns the state of a delivery with its reason, and with advice if it is unfinished.
func accountText(a admin.Account) string {
	text := a.Describe(time.Now())
	isUnfinished := a.State.IsOpen() || a.State == delivery.Dead
	if advice := a.Advice(); advice != "" && isUnfinished {
		text += "; " + advice
	}
	return text
}

// latencySuffix returns a text such as ", 3s later" for the time since the event occurred. It
// returns "" if clock skew makes that time negative.
func later(x *admin.Explanation, at time.Time) string {
	began, _ := x.Began()
	if d := at.Sub(began); d >= 0 {
		return fmt.Sprintf(", %s later", human.Duration(d))
	}
	return ""
}

// printDeliveryState prints the state of an event at one consumer or relay, followed by its
// attempts.
func printFate(t io.Writer, name, fate string, trouble *admin.Trouble, dir string) {
	fmt.Fprintf(t, "%s\t%s\n", human.Printable(name), human.Printable(inDir(fate, dir)))
	for _, a := range trouble.History {
		a.Outcome = todaysWord(a.Outcome)
		fmt.Fprintf(t, "\t  %s %s\n", stamp(a.At), attemptText(&a))
		printDetails(t, &a)
	}
	if trouble.Waiting > 0 {
		fmt.Fprintf(t, "\t  later events of its aggregate wait for it: %d\n", trouble.Waiting)
	}
}

func printLinks(t io.Writer, what string, links []admin.Link) {
	for _, l := range links {
		fmt.Fprintf(t, "%s\t%s %s of %s\n", what, human.Printable(l.EventID), human.Printable(l.Type), formatAggregate(l.AggregateType, l.AggregateID))
	}
}
