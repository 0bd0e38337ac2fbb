package consumer

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"math"

	"outlog/internal/base/human"
	"outlog/internal/base/logrow"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/deploy"
	"outlog/store"
)

// resetGuard decides whether a consumer can undo its effects.
type resetGuard struct {
	name   string // the stored one
	opts   *Options
	routes *routeTable
}

// check returns an error if the effects of the events after newCursor cannot be undone safely. request.Force allows
// the reset although the consumer's handlers append events, or record a schedule's runs.
func (g resetGuard) check(ctx context.Context, q store.Querier, newCursor int64, request ResetRequest) error {
	past, err := deploy.ReadPast(ctx, q, g.name)
	if err != nil {
		return err
	}
	prunedThrough, err := logrow.PrunedThrough(ctx, q)
	if err != nil {
		return err
	}

	var unreplayedSchedule string
	if past.HasEndings && !request.Force {
		if unreplayedSchedule, err = g.findUnreplayedSchedule(ctx, q, newCursor); err != nil {
			return err
		}
	}

	switch {
	case g.opts.Clear == nil:
		return fmt.Errorf("%w: %s", ErrNoClear, g.name)
	case g.opts.ClearAll && newCursor != prunedThrough:
		return fmt.Errorf("%w: the Clear of %s undoes everything, so it can only be reset to the beginning",
			ErrNoClear, g.name)
	case g.opts.ClearAll && past.Start < prunedThrough:
		return fmt.Errorf("%w: the Clear of %s undoes everything, and the log cannot give back the events before position %d",
			ErrPruned, g.name, prunedThrough+1)
	case unreplayedSchedule != "":
		return fmt.Errorf("%w: Clear would undo what the runs of the schedule %s have recorded, but a reset repeats only the latest; "+
			"if Clear keeps those records, run `outlog targets reset %s --to %s --force`",
			ErrInvalidOption, human.Printable(unreplayedSchedule), human.ShellQuote(g.name), request.To)
	case past.Appends && !request.Force:
		return fmt.Errorf("%s: %w", g.name, ErrAppends)
	case request.To == resetToBeginning && g.opts.Start != Oldest:
		return g.routes.checkNonePruned(ctx, q, g.name, past.Start)
	}
	return nil
}

// findUnreplayedSchedule returns a schedule of which a Do route has finished a run after newCursor that it would now
// skip as stale, or "".
func (g resetGuard) findUnreplayedSchedule(ctx context.Context, q store.Querier, newCursor int64) (string, error) {
	runs, err := consumerstate.AppliedStaleRuns(ctx, q, g.name, newCursor)
	if err != nil {
		return "", err
	}

	for _, run := range runs {
		route := g.routes.lookup(run.Type, run.AggregateType)
		if route.isForOneType() && route.isExternal {
			return run.AggregateID, nil
		}
	}
	return "", nil
}

// noReplay is the position after which a consumer without a pending reset replays events.
const noReplay = math.MaxInt64

// foresee finds out what the pending resets of a consumer that does not run will do. willAccept is false if it
// has none, or will refuse them all.
func (g resetGuard) foresee(ctx context.Context, q store.Querier) (willAccept bool, replayAfter int64, err error) {
	const query = `SELECT argument FROM outlog_requests WHERE consumer = ? AND done_at = 0`

	stored, _, err := consumerstate.Read(ctx, q, g.name)
	if err != nil {
		return false, 0, err
	}
	requests, err := store.All(ctx, q, scanResetRequest, query, g.name)
	if err != nil {
		return false, 0, err
	}

	replayAfter = noReplay
	for _, request := range requests {
		if request.To == resetToNow {
			willAccept = true
			continue
		}

		newCursor, err := g.checkPending(ctx, q, request, stored.Cursor)
		if store.IsUnavailable(err) || ctx.Err() != nil {
			return false, 0, errors.Join(err, ctx.Err())
		}
		if err != nil {
			continue // The start will refuse this request.
		}

		willAccept = true
		replayAfter = min(replayAfter, newCursor)
	}
	return willAccept, replayAfter, nil
}

// CheckReset returns the error with which the consumer would refuse a reset now, or nil. It changes nothing.
func (e Engine) CheckReset(ctx context.Context, request ResetRequest) error {
	if request.To == resetToNow {
		return nil
	}

	c := e.consumer
	stored, _, err := consumerstate.Read(ctx, c.reader, c.opts.Name)
	if err != nil {
		return err
	}
	reached := stored.Cursor
	if c.opts.Clear != nil { // The reset then also undoes the events that were finished out of order.
		reached = max(reached, stored.AheadThrough)
	}

	_, err = resetGuard{name: c.opts.Name, opts: c.opts, routes: c.routes}.checkPending(ctx, c.reader, request, reached)
	return err
}

// checkPending returns the cursor that a request asks for. It fails if the request would be refused.
func (g resetGuard) checkPending(ctx context.Context, q store.Querier, request ResetRequest, cursor int64) (int64, error) {
	newCursor, err := parseCursor(ctx, q, request.To)
	if err != nil {
		return 0, err
	}
	if newCursor >= cursor {
		return newCursor, nil // No event is replayed.
	}
	return newCursor, g.check(ctx, q, newCursor, request)
}

func scanResetRequest(rows *sql.Rows, request *ResetRequest) error {
	var text []byte
	if err := rows.Scan(&text); err != nil {
		return err
	}
	return json.Unmarshal(text, request)
}
