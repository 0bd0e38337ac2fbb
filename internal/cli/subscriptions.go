package cli

import (
	"context"
	"fmt"

	"outlog/internal/fleet/subscription"
	"outlog/store"
)

type subscriptionsCmd struct {
	Accept subscriptionsAcceptCmd `cmd:"" help:"Continue after a gap, or with the source's new log. The missing events are given up, and earlier history may arrive. This works while the service runs."`
	Remove subscriptionsRemoveCmd `cmd:"" help:"Forget a source that the program no longer subscribes to. Its events stay in the log."`
}

type subscriptionsAcceptCmd struct {
	dataDir
	jsonFlag
	Name     string `arg:"" help:"Name of the source."`
	Sequence uint64 `placeholder:"N" help:"Continue at this sequence of the source's stream, instead of at the first unread message."`
}

// Run lets a subscription continue that waits for an operator's decision.
func (c *subscriptionsAcceptCmd) Run(ctx context.Context, out output) error {
	db, err := c.log().OpenWriter(ctx)
	if err != nil {
		return err
	}
	defer db.Close()

	ctx = withCurrentUser(ctx)
	var accepted subscription.Accepted
	err = db.Update(ctx, func(tx *store.Tx) (err error) {
		accepted, err = subscription.Accept(ctx, tx, c.Name, c.Sequence)
		return err
	})
	if err != nil {
		return err
	}

	out.note(c.Dir, "earlier history may arrive: this service handles each event on the stream that it has never read, however old")
	if c.isKnownToBeStopped() {
		out.note(c.Dir, "the service is not running, so this takes effect at its next start")
	}
	return c.writef(out.Out, accepted, "subscription %s: %s\n", c.Name, accepted)
}

type subscriptionsRemoveCmd struct {
	dataDir
	jsonFlag
	Name string `arg:"" help:"Name of the source."`
}

// Run deletes the cursor of a former source, and the ids that were read from it.
func (c *subscriptionsRemoveCmd) Run(ctx context.Context, out output) error {
	db, err := c.log().OpenWriter(ctx)
	if err != nil {
		return err
	}
	defer db.Close()

	ctx = withCurrentUser(ctx)
	if err := db.Update(ctx, func(tx *store.Tx) error { return subscription.Remove(ctx, tx, c.Name) }); err != nil {
		return err
	}
	if err := subscription.Purge(ctx, db); err != nil {
		return fmt.Errorf("%w; %s is removed, and the service's next start deletes the rest", err, c.Name)
	}

	document := map[string]string{"removed": c.Name}
	return c.writef(out.Out, document, "removed subscription %s; its events stay in the log\n", c.Name)
}
