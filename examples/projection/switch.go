package main

import (
	"context"
	"errors"
	"fmt"

	"outlog/store"
)

// The switch and the consistency check read outlog's own tables. A program should not, because only outbox,
// outbox_status and outbox_append are promised to stay.

// ErrBehind is returned by Switch when the new version has applied less than
// the old one; the caller should let it catch up and try again.
var ErrBehind = errors.New("the new version is behind the old one")

// SwitchWhenReady switches readers to the new version as soon as it has caught up. It pauses the
// old version meanwhile, because two consumers that both follow a growing log could overtake each
// other forever.
func (p *Projection) SwitchWhenReady(ctx context.Context, from, to Version) error {
	// Do most of the catching up before the pause, because it takes long.
	if err := p.awaitCatchUp(ctx, from, to); err != nil {
		return err
	}

	p.pausedVersion.Store(&from.Name)
	defer p.pausedVersion.Store(nil)

	// Switch is a write, so it waits for any batch that the old version began before the pause.
	// After that the old version's cursor is fixed, and one more wait is enough.
	err := p.Switch(ctx, from, to)
	if !errors.Is(err, ErrBehind) {
		return err
	}

	if err := p.awaitCatchUp(ctx, from, to); err != nil {
		return err
	}
	return p.Switch(ctx, from, to)
}

// awaitCatchUp waits until the new version has reached the old version's current position.
func (p *Projection) awaitCatchUp(ctx context.Context, from, to Version) error {
	var position int64
	err := p.Store().Reader().QueryRowContext(ctx,
		`SELECT position FROM outlog_consumers WHERE name = ?`, from.Name).Scan(&position)
	if err != nil {
		return fmt.Errorf("read the cursor of %s: %w", from.Name, err)
	}

	if err := p.WaitApplied(ctx, to.Name, position); err != nil {
		return fmt.Errorf("wait for %s to catch up with %s: %w", to.Name, from.Name, err)
	}
	return nil
}

// Switch makes readers use another version, in one transaction, so a reader sees either
// the old or the new version. It checks in the same transaction that the new version
// includes every sale of the old one.
func (p *Projection) Switch(ctx context.Context, from, to Version) error {
	return p.Update(ctx, func(tx *store.Tx) error {
		var isBehind bool
		if err := tx.QueryRowContext(ctx, isBehindSQL, from.Name, to.Name).Scan(&isBehind); err != nil {
			return fmt.Errorf("compare the versions: %w", err)
		}
		if isBehind {
			return ErrBehind
		}

		_, err := tx.ExecContext(ctx, `DROP VIEW sales_by_day; CREATE VIEW sales_by_day AS SELECT * FROM `+to.Table)
		return err
	})
}

// isBehindSQL tests whether consumer ?1 has applied an event that consumer ?2 has not. Such an
// event is between the two cursors, or is parked only at ?2.
const isBehindSQL = `
WITH missing AS (
  SELECT event_id FROM outbox WHERE type = 'Sold'
     AND position > (SELECT coalesce(max(position), 0) FROM outlog_consumers WHERE name = ?2)
     AND position <= (SELECT coalesce(max(position), 0) FROM outlog_consumers WHERE name = ?1)
  UNION ALL SELECT event_id FROM outlog_parked WHERE consumer = ?2)
SELECT EXISTS (SELECT 1 FROM missing WHERE event_id NOT IN (SELECT event_id FROM outlog_parked WHERE consumer = ?1))`

// modelTotals are the sums over all rows of the model.
type modelTotals struct{ sales, cents int64 }

// readModel reads the whole model, like a reader that does not know about versions.
func (p *Projection) readModel(ctx context.Context) (totals modelTotals, err error) {
	err = p.Store().Reader().QueryRowContext(ctx,
		`SELECT coalesce(sum(sales), 0), coalesce(sum(cents), 0) FROM sales_by_day`).Scan(&totals.sales, &totals.cents)
	return totals, err
}
