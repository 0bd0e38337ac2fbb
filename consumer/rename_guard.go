package consumer

import (
	"context"
	"database/sql"
	"fmt"
	"slices"

	"outlog/internal/base/human"
	"outlog/internal/base/typepattern"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// renameGuard pauses a new consumer while its program lacks a stored one with a route for the same events. If that
// is the same consumer under another name, the new one would repeat or miss its work. The new one has its cursor
// meanwhile, so it loses nothing.
type renameGuard struct {
	db     *store.Engine
	opts   *Options
	routes *routeTable
	queue  parked.Queue

	// isInProgram reports whether the program has a consumer with this current or former name. It is called inside
	// transactions. If it is nil, no consumer waits.
	isInProgram func(name string) bool
}

// pauseIfNeeded runs in the transaction that creates the consumer's row.
func (g *renameGuard) pauseIfNeeded(ctx context.Context, tx *store.Tx) (isPaused bool, err error) {
	missing, err := g.findMissing(ctx, tx)
	if err != nil {
		return false, err
	}
	if missing == "" {
		return false, nil
	}

	reason := "it is new, and may be " + human.Printable(missing) + " under another name"
	if _, err := g.queue.SetPaused(ctx, tx, true, reason); err != nil {
		return false, err
	}
	_, err = tx.ExecContext(ctx, `UPDATE outlog_consumers SET may_be_renamed = 1 WHERE name = ?`, g.opts.Name)
	return true, err
}

// logWait logs a warning if the consumer waits.
func (g *renameGuard) logWait(ctx context.Context) {
	_, missing, _ := g.readWait(ctx, g.db.Reader()) // Health reports a database that cannot be read.
	if missing != "" {
		g.opts.Logger.Warn("the consumer is new, and waits because it may be a renamed one", "missing", missing,
			"advice", "if it is, set Formerly; otherwise add or remove the missing consumer, or resume this one")
	}
}

// resumeIfSettled ends the pause once no such consumer is missing, because it was added or removed.
func (g *renameGuard) resumeIfSettled(ctx context.Context) error {
	isSettled, err := g.isSettled(ctx, g.db.Reader())
	if err != nil {
		return err
	}
	if !isSettled {
		return nil
	}

	return g.db.Update(ctx, func(tx *store.Tx) error {
		isSettled, err := g.isSettled(ctx, tx) // An operator may have acted meanwhile.
		if err != nil {
			return err
		}
		if !isSettled {
			return nil
		}
		_, err = g.queue.SetPaused(ctx, tx, false, "the other consumer was added or removed")
		return err
	})
}

// isSettled reports whether the consumer is still paused by the guard, but has no reason to be.
func (g *renameGuard) isSettled(ctx context.Context, q store.Querier) (bool, error) {
	isWaiting, missing, err := g.readWait(ctx, q)
	return isWaiting && missing == "", err
}

// readWait reports whether the guard's pause is in force. If so, missing is the result of findMissing.
func (g *renameGuard) readWait(ctx context.Context, q store.Querier) (isWaiting bool, missing string, err error) {
	const query = `SELECT 1 FROM outlog_consumers WHERE name = ? AND may_be_renamed`

	if g.isInProgram == nil {
		return false, "", nil
	}
	isWaiting, err = store.Found(q.QueryRowContext(ctx, query, g.opts.Name), new(int))
	if err != nil {
		return false, "", err
	}
	if !isWaiting {
		return false, "", nil
	}

	missing, err = g.findMissing(ctx, q)
	if err != nil {
		return false, "", err
	}
	return true, missing, nil
}

// findMissing returns a stored consumer that the program lacks, and that has a route for some of this one's
// events, or "". One that waits itself has handled nothing, and does not count.
func (g *renameGuard) findMissing(ctx context.Context, q store.Querier) (name string, err error) {
	const query = `
		SELECT c.name, route.value FROM outlog_consumers c, json_each(c.types) route
		WHERE c.name <> ? AND NOT c.may_be_renamed
		ORDER BY c.updated_at DESC, c.name`

	if g.isInProgram == nil {
		return "", nil
	}

	type storedRoute struct{ consumer, pattern string }
	scan := func(rows *sql.Rows, r *storedRoute) error { return rows.Scan(&r.consumer, &r.pattern) }
	stored, err := store.All(ctx, q, scan, query, g.opts.Name)
	if err != nil {
		return "", fmt.Errorf("read the routes of other consumers: %w", err)
	}

	for _, route := range stored {
		sharesEvents := func(own string) bool { return overlap(own, route.pattern) }
		if !g.isInProgram(route.consumer) && slices.ContainsFunc(g.routes.patterns, sharesEvents) {
			return route.consumer, nil
		}
	}
	return "", nil
}

// overlap reports whether an event can match both entries of outlog_consumers.types.
func overlap(a, b string) bool {
	_, aggregateA, isPairA := parked.CutTypePair(a)
	_, aggregateB, isPairB := parked.CutTypePair(b)
	if isPairA && isPairB && aggregateA != aggregateB {
		return false
	}

	_, intersects := typepattern.Intersect(typeOf(a), typeOf(b))
	return intersects
}
