package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"outlog/internal/admin"
	"outlog/internal/cli/terminal"
	"outlog/internal/deliver/document"
	"outlog/internal/engine/parked"
	runner "outlog/internal/service/run"
	"outlog/internal/source/intake"
	"outlog/outbox"
	"outlog/store"
)

// deadCmd handles events that a consumer or the relay has given up on.
type deadCmd struct {
	List    deadListCmd    `cmd:"" default:"withargs" help:"List dead events and invalid rows, or groups of equal errors."`
	Show    deadShowCmd    `cmd:"" help:"Show an event that failed: payload, every attempt, and the events that wait for it."`
	Redrive deadRedriveCmd `cmd:"" help:"Send dead events, and events that wait for a retry, now."`
	Discard deadDiscardCmd `cmd:"" help:"Give up failed events, so that the later events of their aggregates continue."`
}

type deadListCmd struct {
	dataDir
	jsonFlag
	Consumer string `predictor:"consumer" placeholder:"NAME" help:"Only those of this target or consumer; relay: of the relay; intake:invalid: invalid rows."`
	Retrying bool   `help:"Also list events that wait for a retry."`
	Group    bool   `help:"Group equal errors."`
	Limit    int    `default:"100" placeholder:"N" help:"Show at most this many; 0: all (${default})."`
}

// Validate refuses invalid list flags.
func (c *deadListCmd) Validate() error {
	if c.Limit < 0 {
		return errors.New("--limit is not negative")
	}
	return nil
}

// Run prints dead letters or their groups.
func (c *deadListCmd) Run(ctx context.Context, out output) error {
	db, err := c.openReader(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	states := admin.Dead
	if c.Retrying {
		states |= admin.Retrying | admin.Rerunning
	} else if some, err := admin.ListFailed(ctx, db, c.Consumer, admin.Retrying, 1); err == nil && len(some) > 0 && !c.JSON {
		defer fmt.Fprintln(out.Err, "outlog: other events are waiting for a retry; --retrying lists them too")
	}
	if c.Group {
		groups, err := admin.GroupFailed(ctx, db, c.Consumer, states)
		if err != nil {
			return err
		}
		return show(out.Out, c.JSON, groups, printDeadGroups)
	}
	limit := c.Limit
	if limit > 0 {
		limit++ // to see whether there are more
	}
	letters, err := admin.ListFailed(ctx, db, c.Consumer, states, limit)
	if err != nil {
		return err
	}
	if more := c.Limit > 0 && len(letters) > c.Limit; more {
		letters = letters[:c.Limit]
		defer fmt.Fprintln(out.Err, "outlog: there are more; --limit 0 shows all, --group what they have in common")
	}
	return show(out.Out, c.JSON, letters, printDead)
}

// show is jsonFlag.write for a list: each document is a line of JSON.
func show[T any](w io.Writer, asJSON bool, documents []T, print func(io.Writer, []T) error) error {
	if !asJSON {
		return print(w, documents)
	}
	for _, d := range documents {
		if err := writeJSON(w, d); err != nil {
			return err
		}
	}
	return nil
}

func printDead(w io.Writer, letters []admin.DeadLetter) error {
	t := newList(w)
	fmt.Fprintln(t, "ID\tCONSUMER\tERROR\tSTATE\tPOSITION\tATTEMPTS\tWAITING\tFAILED\tTYPE\tVERSION\tAGGREGATE")
	for _, d := range letters {
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%d\t%d\t%d\t%s\t%s\t%d\t%s/%s\n", printable(d.EventID), printable(d.Consumer), brief(w, d.Error),
			map[bool]string{true: "retrying", false: "dead"}[d.Retrying], d.Position, d.Attempts, d.Waiting, failureTime(d.FailedAt), printable(d.Type), d.AggregateVersion, printable(d.AggregateType), printable(d.AggregateID))
	}
	return t.Flush()
}

// failureTime formats when an event failed. One that a worker has only postponed has no such time.
func failureTime(t time.Time) string {
	if t.Unix() <= 0 {
		return "-"
	}
	return second(t)
}

// briefError is how much of an error a list shows on a terminal, so that the columns after
// it have room.
const briefError = 60

func brief(w io.Writer, text string) string {
	text = printable(text)
	if r := []rune(text); terminal.NewScreen(w) != nil && len(r) > briefError {
		return string(r[:briefError-1]) + "…"
	}
	return text
}

func printDeadGroups(w io.Writer, groups []admin.DeadGroup) error {
	t := newList(w)
	fmt.Fprintln(t, "FINGERPRINT\tCONSUMER\tCOUNT\tERROR\tFIRST\tLAST\tSAMPLE")
	for _, g := range groups {
		fmt.Fprintf(t, "%s\t%s\t%d\t%s\t%s\t%s\t%s\n", printable(g.Fingerprint), printable(g.Consumer), g.Count, brief(w, g.SampleError),
			failureTime(g.First), failureTime(g.Last), printable(g.SampleEventID))
	}
	return t.Flush()
}

type deadShowCmd struct {
	dataDir
	jsonFlag
	EventID  string `arg:"" name:"event-id" help:"Id of the event."`
	Consumer string `predictor:"consumer" placeholder:"NAME" help:"Only what happened at this consumer."`
}

// Run prints one event and its history.
func (c *deadShowCmd) Run(ctx context.Context, out output, service *runner.Config) error {
	db, err := c.openReader(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	id, err := admin.OneEventID(ctx, db, c.EventID)
	if err != nil {
		return err
	}
	if h, held, err := admin.FindRow(ctx, db, id); err != nil {
		return err
	} else if held && h.EventID == id {
		return c.write(out.Out, h, func(w io.Writer) error { return printRow(w, &h, service) })
	}
	p, err := admin.ShowParked(ctx, db, id, c.Consumer)
	if err != nil {
		return err
	}
	return c.write(out.Out, p, func(w io.Writer) error { return printParked(w, &p) })
}

func printRow(w io.Writer, h *intake.Held, service *runner.Config) error {
	t := newTable(w)
	fmt.Fprintf(t, "row\t%d of %s, %s\n", h.Number, printable(hideVariables(service, h.Source)), h.State)
	fmt.Fprintf(t, "type\t%s\n", printable(h.Type))
	fmt.Fprintf(t, "aggregate\t%s/%s\n", printable(h.AggregateType), printable(h.AggregateID))
	fmt.Fprintf(t, "payload\t%s\n", printable(h.Payload))
	fmt.Fprintf(t, "reason\t%s\n", printable(h.Reason))
	fmt.Fprintf(t, "blocks\t%d later rows\n", h.Waiting)
	return t.Flush()
}

func printParked(w io.Writer, p *admin.Parked) error {
	t := newTable(w)
	printEvent(t, &p.Event)
	for _, place := range p.Places {
		printPlace(t, place)
	}
	return t.Flush()
}

func printEvent(t io.Writer, e *document.Event) {
	fmt.Fprintf(t, "event\t%s at position %d\n", printable(e.EventID), e.Position)
	fmt.Fprintf(t, "type\t%s, schema version %d\n", printable(e.Type), e.SchemaVersion)
	fmt.Fprintf(t, "aggregate\t%s/%s at version %d\n", printable(e.AggregateType), printable(e.AggregateID), e.AggregateVersion)
	for _, name := range slices.Sorted(maps.Keys(e.Headers)) {
		fmt.Fprintf(t, "header\t%s: %s\n", printable(name), printable(e.Headers[name]))
	}
	fmt.Fprintf(t, "payload\t%s\n", payloadText(&e.Body))
}

func payloadText(b *document.Body) string {
	return printable(strings.TrimSpace(cmp.Or(string(b.Payload), string(b.PayloadBase64)))) // the second is not JSON: often that is why the event is dead
}

// printDetails prints where an attempt went, and the payload that a redrive gave to a consumer.
func printDetails(t io.Writer, a *admin.Attempt) {
	if a.Request != "" {
		fmt.Fprintf(t, "\t    %s\n", printable(a.Request))
	}
	if a.Corrected != nil {
		fmt.Fprintf(t, "\t  with the corrected payload %s\n", payloadText(a.Corrected))
	}
}

// attemptText describes an entry of an event's history on one line, with the whole response.
func attemptText(a *admin.Attempt) string {
	text, said := fmt.Sprintf("%s %d", a.Outcome, a.Attempt), strings.Join(strings.Fields(a.Error), " ")
	switch reason, undone := strings.CutPrefix(said, parked.WasDiscarded); {
	case a.Outcome == "reset" && undone:
		text, said = "discarded", reason+" (undone later)"
	case a.Outcome == "postponed":
		text = "failed (not counted)"
	case a.Outcome == "resent":
		text = a.Outcome
	}
	if a.Milliseconds > 0 {
		text += " after " + ageText(time.Duration(a.Milliseconds*float64(time.Millisecond)))
	}
	if a.User != "" {
		text += " by " + printable(a.User)
	}
	if status := strconv.Itoa(a.Status); a.Status != 0 && !strings.Contains(said, status) {
		said = strings.TrimSpace(status + " " + said)
	}
	return strings.TrimSuffix(text+": "+printable(said), ": ")
}

func printPlace(t io.Writer, p admin.Place) {
	fmt.Fprintf(t, "\nconsumer\t%s: %s\n", printable(p.Consumer), cmp.Or(p.State, "not parked any more"))
	for _, a := range p.History {
		fmt.Fprintf(t, "%s\t%s\n", stamp(a.At), attemptText(&a))
		printDetails(t, &a)
		for line := range strings.Lines(a.Stack) {
			fmt.Fprintf(t, "\t    %s\n", printable(strings.ReplaceAll(strings.TrimRight(line, "\n"), "\t", "    ")))
		}
	}
	for _, b := range p.Blocked {
		fmt.Fprintf(t, "waits\t%s at position %d, %s, version %d\n", printable(b.EventID), b.Position, printable(b.Type), b.AggregateVersion)
	}
	if more := p.Waiting - int64(len(p.Blocked)); more > 0 {
		fmt.Fprintf(t, "waits\tand %d more\n", more)
	}
}

// deadSelector says which dead letters a command is for.
type deadSelector struct {
	EventID     string `arg:"" optional:"" name:"event-id" help:"Id of the event, its beginning, or the application's own id."`
	Consumer    string `predictor:"consumer" placeholder:"NAME" help:"Those of this target or consumer; relay: of the relay; intake:invalid: invalid rows."`
	Fingerprint string `placeholder:"HEX" help:"Those with this error; list --group shows it."`
	All         bool   `help:"All of them."`
}

func (s *deadSelector) selector() admin.Selector {
	return admin.Selector{EventID: strings.ToUpper(s.EventID), Fingerprint: s.Fingerprint, Consumer: s.Consumer, All: s.All}
}

// act runs an action on the selection, and prints why if it changes nothing.
func (s *deadSelector) act(ctx context.Context, db *store.DB, out output, dir string, do func(context.Context) (int, error)) (n int, err error) {
	if s.EventID, err = admin.OneEventID(ctx, db, s.EventID); err != nil {
		return 0, err
	}
	if n, err = do(asUser(ctx)); err != nil || n > 0 {
		return n, err
	}
	if err := s.elsewhere(ctx, db); err != nil {
		return 0, err
	}
	return 0, tellWhyUnchanged(ctx, db, out, dir, s.selector())
}

// elsewhere returns an error when --consumer has kept a command from finding what
// is dead at other consumers.
func (s *deadSelector) elsewhere(ctx context.Context, db *store.DB) error {
	if s.Consumer == "" || s.EventID == "" && s.Fingerprint == "" {
		return nil
	}
	names, err := admin.DeadAt(ctx, db, strings.ToUpper(s.EventID), s.Fingerprint)
	if err != nil || len(names) == 0 || slices.Contains(names, s.Consumer) {
		return err
	}
	return fmt.Errorf("nothing that was selected is dead at %s, but at %s: name that with --consumer", s.Consumer, strings.Join(names, ", "))
}

// Validate refuses a selection that could mean several things.
func (s *deadSelector) Validate() error { return s.selector().Check() }

type deadRedriveCmd struct {
	dataDir
	jsonFlag
	deadSelector
	Payload string `predictor:"file" placeholder:"FILE" help:"Give the consumer this payload instead of the event's; -: standard input. The log stays as it is."`
	Reason  string `placeholder:"TEXT" help:"Why; it is kept with the event."`
}

// Validate refuses a selection that could mean several things, and a payload for several
// events.
func (c *deadRedriveCmd) Validate() error {
	if c.Payload != "" && c.EventID == "" {
		return errors.New("--payload is for one event: give its id")
	}
	return c.deadSelector.Validate()
}

// redrivenDocument is the output of dead redrive.
type redrivenDocument struct {
	Redriven int `json:"redriven"`
}

// Run redrives.
func (c *deadRedriveCmd) Run(ctx context.Context, out output) error {
	db, err := c.openWriter(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	n, err := c.act(ctx, db, c.notes(out), c.Dir, func(ctx context.Context) (int, error) { return c.redrive(ctx, db) })
	if err == nil && n > 0 {
		err = tellIfIdle(ctx, db, c.notes(out), c.Dir, c.Consumer)
	}
	if err != nil {
		return err
	}
	return c.say(out.Out, redrivenDocument{n}, "%d redriven\n", n)
}

func (c *deadRedriveCmd) redrive(ctx context.Context, db *store.DB) (int, error) {
	if c.Payload == "" {
		return admin.Redrive(ctx, db, c.selector(), c.Reason)
	}
	payload, err := readPayload(c.Payload)
	if err != nil {
		return 0, err
	}
	done, err := admin.Correct(ctx, db, strings.ToUpper(c.EventID), c.Consumer, payload, c.Reason)
	if !done || err != nil {
		return 0, err
	}
	return 1, nil
}

// readPayload reads up to the payload limit plus one byte, so that a larger payload is
// refused.
func readPayload(name string) ([]byte, error) {
	f := os.Stdin
	if name != "-" {
		var err error
		if f, err = os.Open(name); err != nil {
			return nil, err
		}
		defer f.Close()
	}
	return io.ReadAll(io.LimitReader(f, outbox.MaxEventBytes+1))
}

type deadDiscardCmd struct {
	dataDir
	jsonFlag
	deadSelector
	Retrying bool   `help:"Also give up events that have failed and wait for a retry. An event that is named by its id needs no flag."`
	Reason   string `required:"" placeholder:"TEXT" help:"Why; it is kept with the event."`
}

// discardedDocument is the output of dead discard.
type discardedDocument struct {
	Discarded int `json:"discarded"`
}

// Run discards.
func (c *deadDiscardCmd) Run(ctx context.Context, out output) error {
	db, err := c.openWriter(ctx)
	if err != nil {
		return err
	}
	defer db.Close()
	n, err := c.act(ctx, db, c.notes(out), c.Dir, func(ctx context.Context) (int, error) {
		s := c.selector()
		if c.Retrying {
			s.States = admin.Dead | admin.Retrying
		}
		return admin.Discard(ctx, db, s, c.Reason)
	})
	if err != nil {
		return err
	}
	return c.say(out.Out, discardedDocument{n}, "%d discarded\n", n)
}
