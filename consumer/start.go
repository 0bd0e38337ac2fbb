package consumer

import (
	"context"

	"outlog/store"
)

// Check returns the error with which Run would refuse to begin the named consumer at s. A
// consumer that has run before resumes at its cursor, so s does not matter for it.
//
// Errors: ErrPruned, ErrInvalidOption for a position beyond the newest event, or the store's.
func (s Start) Check(ctx context.Context, q store.Querier, name string) error {
	var position int64
	known, err := store.Found(q.QueryRowContext(ctx, `SELECT position FROM outlog_consumers WHERE name = ?`, name), &position)
	if err != nil {
		return err
	}
	if known {
		s = Start{kind: startKept, position: position}
	}
	_, err = s.cursor(ctx, q)
	return err
}
