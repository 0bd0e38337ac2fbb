package intake

import (
	"context"
	"errors"
	"fmt"

	"outlog/store"
)

// begin finds where to resume in the source. If write is set it stores that place,
// and Options.From no longer applies.
func (in *Intake) begin(ctx context.Context, write bool) error {
	found, err := store.Found(in.db.Reader().QueryRowContext(ctx, `SELECT number, key FROM intake_sources WHERE name = ?`, in.source.Name()),
		&in.place.Number, &in.place.Key)
	if err != nil {
		return fmt.Errorf("read the place in the source: %w", err)
	}
	b, err := in.source.Read(ctx, in.place)
	if found || err != nil && !errors.Is(err, ErrAbsent) {
		return err
	}
	absent := err
	// A source that the log knows under another name, because its folder was moved,
	// resumes without asking.
	known, err := in.anyKnown(ctx, b.Rows)
	switch {
	case err != nil:
		return err
	case known || in.opts.From == Beginning:
	case in.opts.From == "" && len(b.Rows) > manyRows:
		return &FromError{Source: in.source.Name(), Rows: len(b.Rows)}
	case in.opts.From == Now && write:
		if err := in.passOver(ctx, b); err != nil {
			return err
		}
	}
	if write {
		err = in.db.Update(ctx, func(tx *store.Tx) error { return in.store(ctx, tx, in.place) })
	}
	return errors.Join(err, absent)
}

// passOver marks the source's current rows as known, without making events of them.
// All of it is one transaction: a start that is killed halfway would leave the
// others to the next one, which would take them for new.
func (in *Intake) passOver(ctx context.Context, first Batch) error {
	var place Place
	err := in.db.Update(ctx, func(tx *store.Tx) (err error) {
		place = Place{}
		for b := first; len(b.Rows) > 0 && place.Number < first.Last; {
			for i := range b.Rows {
				if b.Rows[i].Number > first.Last {
					break
				}
				if _, err := learn(ctx, tx, eventID(b.Rows[i].Key, b.Rows[i].CreatedAt)); err != nil {
					return err
				}
				place = b.Rows[i].Place
			}
			if b, err = in.source.Read(ctx, place); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("pass over the rows that are there: %w", err)
	}
	in.place = place
	in.opts.Logger.Info("begun after the rows that were there", "number", place.Number)
	return nil
}

// anyKnown reports whether one of the rows has come in before.
func (in *Intake) anyKnown(ctx context.Context, rows []Row) (bool, error) {
	for i := range rows {
		id := eventID(rows[i].Key, rows[i].CreatedAt)
		var known bool
		err := in.db.Reader().QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM intake_known WHERE event_id = ?)`, id[:]).Scan(&known)
		if err != nil || known {
			return known, err
		}
	}
	return false, nil
}
