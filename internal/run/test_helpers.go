package run

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"outlog/internal/admin"
	"outlog/internal/base/typepattern"
	"outlog/internal/engine/timers"
	"outlog/store"
)

// This file has the functions that the test helpers of the Python and TypeScript clients need in
// addition to Once. They work on the first target of the configuration.

// ReleaseDelayed lets an application's test skip ahead in time. It first imports and delivers what
// is due now. Then it ends the delay of each event that has at most `within` left to wait, so that
// the next Runner sends it.
//
// It does not set the clock ahead, because that would also release the events that handlers emit
// later.
func (r *Runner) ReleaseDelayed(ctx context.Context, within time.Duration) error {
	if _, err := r.Once(ctx); err != nil {
		return err
	}

	return r.node.Store().UpdateLazy(ctx, func(tx *store.Tx) error {
		_, err := timers.DueBy(tx.Now().Add(within)).MoveForward(ctx, tx, within) // This keeps their order.
		return err
	})
}

// Position returns the position of an event in the log, or 0 if there is no event with this id.
func (r *Runner) Position(ctx context.Context, eventID string) (position int64, err error) {
	err = r.reader.
		QueryRowContext(ctx, `SELECT coalesce(max(position), 0) FROM outbox WHERE event_id = ?`, eventID).
		Scan(&position)
	return position, err
}

// HasEventsForTarget reports whether the log has an event of one of the target's types.
func (r *Runner) HasEventsForTarget(ctx context.Context) (bool, error) {
	types, err := store.All(ctx, r.reader, scanText, `SELECT type FROM outbox UNION `+timers.TypesSQL)
	return slices.ContainsFunc(types, typepattern.Matcher(r.currentConfig().Targets[0].Types...)), err
}

// DescribeUndelivered explains a Summary that is not OK: it counts the invalid rows and the failed
// deliveries, and gives the reasons of the first ten.
func (r *Runner) DescribeUndelivered(ctx context.Context, summary Summary) (string, error) {
	count := summary.Invalid
	for _, target := range summary.Targets {
		count += target.Failing + target.Dead
	}
	const allTargets, maxListed = "", 10
	failures, err := admin.ListFailed(ctx, r.node.Store(), allTargets, admin.Dead|admin.Retrying, maxListed)
	if err != nil {
		return "", err
	}

	var text strings.Builder
	fmt.Fprintf(&text, "%d of the committed events did not arrive:", count)
	for _, failure := range failures {
		if fullError, found := r.errorFromHistory(ctx, failure.EventID, failure.Consumer); found {
			failure.Error = fullError
		}
		fmt.Fprintf(&text, "\n%s of %s %s: %s", failure.Type, failure.AggregateType, failure.AggregateID, failure.Error)
	}
	return text.String(), nil
}

// errorFromHistory returns the full error of a failed delivery, of which lists have only a summary.
// It finds none for an invalid row, because that has no history.
func (r *Runner) errorFromHistory(ctx context.Context, eventID, target string) (text string, found bool) {
	text, _ = admin.FirstError(ctx, r.node.Store(), target, eventID) // The caller then uses the summary.
	return text, text != ""
}

// HasDelayed reports whether an event waits for its time.
func (r *Runner) HasDelayed(ctx context.Context) (bool, error) {
	return store.Found(r.reader.QueryRowContext(ctx, timers.AnySQL), new(int))
}
