package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"

	"outlog/internal/base/human"
	"outlog/internal/cli/terminal"
	"outlog/internal/fleet/subscription"
	"outlog/internal/health"
	"outlog/store"
)

type subscriptionsCmd struct {
	Accept subscriptionsAcceptCmd `cmd:"" help:"Continue after a gap, or with the source's new log. The missing events are given up, and earlier history may arrive. This works while the service runs."`
	Remove subscriptionsRemoveCmd `cmd:"" help:"Forget a source that the program no longer subscribes to. Its events stay in the log. A new subscription to it repeats those that were pruned here."`
}

type subscriptionsAcceptCmd struct {
	DataDir
	JSONFlag
	Name     string `arg:"" help:"Name of the source."`
	Sequence uint64 `placeholder:"N" help:"Continue at this sequence of the source's stream, instead of at the first unread message."`
}

// Run lets a subscription continue that waits for an operator's decision.
func (c *subscriptionsAcceptCmd) Run(ctx context.Context, out Output) error {
	db, err := c.Log().OpenWriter(ctx)
	if err != nil {
		return err
	}
	defer db.Close()

	ctx = WithCurrentUser(ctx)
	var accepted subscription.Accepted
	err = db.Update(ctx, func(tx *store.Tx) (err error) {
		accepted, err = subscription.Accept(ctx, tx, c.Name, c.Sequence)
		return err
	})
	if err != nil {
		return err
	}

	out.Note(c.HintDir(), "earlier history may arrive: this service handles each event on the stream that it has never read, however old")
	if c.isKnownToBeStopped() {
		out.Note(c.HintDir(), "the service is not running, so this takes effect at its next start")
	}
	return c.Showf(out.Out, accepted, "subscription %s: %s\n", c.Name, accepted)
}

type subscriptionsRemoveCmd struct {
	DataDir
	JSONFlag
	Name string `arg:"" help:"Name of the source."`
}

// Run deletes the cursor of a former source, and the ids that were read from it.
func (c *subscriptionsRemoveCmd) Run(ctx context.Context, out Output) error {
	db, err := c.Log().OpenWriter(ctx)
	if err != nil {
		return err
	}
	defer db.Close()

	ctx = WithCurrentUser(ctx)
	if err := db.Update(ctx, func(tx *store.Tx) error { return subscription.Remove(ctx, tx, c.Name) }); err != nil {
		return err
	}
	if err := subscription.Purge(ctx, db); err != nil {
		return fmt.Errorf("%w; %s is removed, and the service's next start deletes the rest", err, c.Name)
	}

	document := map[string]string{"removed": c.Name}
	return c.Showf(out.Out, document, "removed subscription %s; its events stay in the log, "+
		"but a new subscription to it would repeat those that were pruned here\n", c.Name)
}

// printSources writes a row for each subscription, and below them the counts of the events that were not stored.
func (d *statusDocument) printSources(w io.Writer) error {
	if len(d.Subscriptions) == 0 {
		return nil
	}

	var omissions string
	t := terminal.NewList(w)
	fmt.Fprintln(t, "SOURCE\tSTATE\tBEHIND\tLAST CONTACT\tSEQUENCE\tLOG\tSERVER")
	for _, r := range d.SourceRows() {
		contact := "never"
		if r.LastContact != nil {
			contact = human.Duration(max(0, d.At.Sub(*r.LastContact))) + " ago"
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%d\t%s\t%s%s\n", r.Name, r.Label(), r.LagText(), contact, r.Sequence,
			cmp.Or(human.Printable(r.LogID), "-"), human.Printable(r.Server), AlarmIf(r.Level != health.OK))

		for _, line := range r.Omissions() {
			omissions += r.Name + ": " + line + "\n"
		}
	}
	if err := t.Flush(); err != nil {
		return err
	}

	_, err := fmt.Fprintln(w, omissions)
	return err
}
