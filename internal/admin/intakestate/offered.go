package intakestate

import (
	"context"
	"fmt"

	"outlog/internal/engine/consumerstate"
	"outlog/store"
)

// FirstTargetStart returns the position after which a target begins if it is added to a log that
// has no targets. The new target continues where removed targets stopped, or at 0 if there were
// none. The position applies only if hasNoTarget is true.
func FirstTargetStart(ctx context.Context, db *store.Engine) (after int64, hasNoTarget bool, err error) {
	wrap := func(err error) error { return fmt.Errorf("find the events that no target has had: %w", err) }

	lastOffered := "0"
	if db.IsRunLog() {
		lastOffered = `coalesce((SELECT max(through) FROM intake_offered), 0)`
	}

	query := `SELECT ` + lastOffered + `, NOT ` + consumerstate.AnyExistsSQL
	if err := db.Reader().QueryRowContext(ctx, query).Scan(&after, &hasNoTarget); err != nil {
		return 0, false, wrap(err)
	}
	return after, hasNoTarget, nil
}
