package consumer

import (
	"context"
	"fmt"
	"slices"

	"outlog/internal/base/human"
	"outlog/internal/base/private"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/dispatch"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// A stored consumer has the name of the program that ran it last, and remembers all others. So a release
// with Options.Formerly renames it, and the release before that one renames it back.

// names returns the names that the program gives the consumer, the older one first.
func (o *Options) names() []string {
	if o.Formerly == "" {
		return []string{o.Name}
	}
	return []string{o.Formerly, o.Name}
}

// identify returns the name under which the consumer is stored, "" if it has never run, and the
// identity that it has from this start on.
func (c *Consumer) identify(ctx context.Context) (from string, to consumerstate.Identity, err error) {
	found, err := consumerstate.Find(ctx, private.Reader(c.db), c.opts.Name, c.opts.Formerly)
	if err != nil {
		return "", to, err
	}
	if len(found) > 1 {
		return "", to, fmt.Errorf("%w: Formerly = %q, but %s and %s each have a cursor; remove the one that must not continue with `outlog targets remove NAME`",
			ErrInvalidOption, c.opts.Formerly, human.Printable(found[0].Name), human.Printable(found[1].Name))
	}
	to.Name = c.opts.Name
	if len(found) == 1 {
		from = found[0].Name
		to.All = found[0].All
	}
	for _, name := range c.opts.names() {
		if !slices.Contains(to.All, name) {
			to.All = append(to.All, name)
		}
	}
	return from, to, nil
}

// adopt gives the stored consumer the name that it has in this program.
func (c *Consumer) adopt(ctx context.Context) error {
	from, to, err := c.identify(ctx)
	if err != nil {
		return err
	}
	c.names = to.All
	if from == "" || from == to.Name {
		return nil
	}
	q, err := parked.LoadQueue(ctx, private.Reader(c.db), from)
	if err != nil {
		return err
	}
	if err := dispatch.Recover(ctx, c.db, q, c.opts.Logger); err != nil {
		return fmt.Errorf("store the last results of consumer %s: %w", from, err)
	}
	if err := c.db.Update(ctx, func(tx *store.Tx) error { return consumerstate.Rename(ctx, tx, from, to) }); err != nil {
		return fmt.Errorf("rename consumer %s to %s: %w", from, to.Name, err)
	}
	c.opts.Logger.Info("the consumer was renamed, and continues at its cursor", "formerly", from)
	return nil
}
