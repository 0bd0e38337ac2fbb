package consumer

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"time"

	"outlog/internal/parked"
	"outlog/internal/retry"
	"outlog/store"
)

// Results of external effects. A transaction costs as much as several results, so
// effects that end while one is under way share the next one.

// maxResults bounds the results in a transaction, and so how long that holds up other writers.
const maxResults = 128

// finish has the result of an effect stored. The worker waits for that if others must not
// begin before: after a failure, which may pause the consumer; after a suspect; and when so
// many results are not stored that a crash would repeat too much.
func (x *effects) finish(e *effect) {
	if e.failure != nil && x.ctx.Err() != nil { // cut off by the stop: not its fault
		x.end(e)
		return
	}
	waits := e.failure != nil || e.alone || !x.detach(e)
	if waits {
		e.over = make(chan struct{})
	}
	if e.err = x.c.hook("consumer.after-effect"); e.err != nil {
		go x.storeAlone(e)
	} else {
		x.keep(e)
	}
	if waits {
		<-e.over
	}
}

// detach reports whether an effect may leave its worker before its result is stored, and counts
// it if so.
func (x *effects) detach(e *effect) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	if e.detached = x.detached < x.c.opts.Concurrency; e.detached {
		x.detached++
	}
	return e.detached
}

// keep passes a result on to the goroutine that stores them, and begins one if there is none.
func (x *effects) keep(e *effect) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.results = append(x.results, e)
	if !x.storing {
		x.storing = true
		go x.store()
	}
}

// kept returns the results for the next transaction. Without any, the caller must end.
func (x *effects) kept() []*effect {
	x.mu.Lock()
	defer x.mu.Unlock()
	n := min(len(x.results), maxResults)
	all := x.results[:n:n]
	x.results = x.results[n:]
	x.storing = n > 0
	return all
}

// store stores results until there are no more.
func (x *effects) store() {
	for all := x.kept(); len(all) > 0; all = x.kept() {
		x.storeAll(all)
		stored := all[:0]
		for _, e := range all {
			if e.err != nil {
				go x.storeAlone(e)
				continue
			}
			x.c.effectEnded(&e.item, e.failure)
			stored = append(stored, e)
		}
		x.end(stored...)
	}
}

// storeAlone stores a result that was not stored with others: the trouble may be that of
// another one. Database trouble is not the effect's: it tries again until the node has to
// end, and then leaves the row running.
func (x *effects) storeAlone(e *effect) {
	defer x.end(e)
	var held retry.Outage
	for {
		if errors.Is(e.err, errChanged) {
			x.c.opts.Logger.Warn("an external effect ended after its event was reset, removed or taken over", "consumer", x.c.opts.Name, "event", e.EventID)
			return
		}
		held.Tell(x.ctx, x.c.opts.Logger, e.err, "result of an external effect not stored, trying again", "result of an external effect stored",
			"consumer", x.c.opts.Name, "event", e.EventID)
		if e.err == nil {
			x.c.effectEnded(&e.item, e.failure)
			return
		}
		if x.ctx.Err() != nil {
			return
		}
		retry.Pause(x.ctx, held.Delay(10*time.Millisecond, time.Second)+time.Millisecond)
		if e.err = x.c.hook("consumer.after-effect"); e.err == nil {
			x.storeAll([]*effect{e})
		}
	}
}

// storeAll turns running rows into inbox rows or recorded failures, in one transaction.
func (x *effects) storeAll(all []*effect) {
	ctx := context.WithoutCancel(x.ctx) // a success that is lost means a second call
	err := x.c.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		for some := range slices.Chunk(all, parked.Group) {
			if err := x.c.storeResults(ctx, tx, some); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		for _, e := range all {
			e.err = fmt.Errorf("store result of %s: %w", e.EventID, err)
		}
	}
}

// storeResults stores up to parked.Group results.
func (c *Consumer) storeResults(ctx context.Context, tx *store.Tx, some []*effect) error {
	mine, err := c.running(ctx, tx, some...)
	var done []string
	for _, e := range some {
		if err != nil {
			return err
		}
		e.err = nil // of an earlier run of this transaction
		switch f := e.failure; {
		case !mine[e.EventID]:
			e.err = errChanged
		case f == nil:
			done = append(done, e.EventID)
		case f.parks():
			err = c.record(ctx, tx, &e.item, f)
		default:
			err = c.queue.PutBack(ctx, tx, e.EventID, f.text)
		}
	}
	if err != nil || len(done) == 0 {
		return err
	}
	args := append([]any{c.opts.Name, tx.Now().UnixMicro()}, parked.IDs(done)...)
	if _, err := tx.ExecContext(ctx, insertDone, args...); err != nil {
		return err
	}
	return c.queue.DoneAll(ctx, tx, done)
}

const insertDone = `INSERT INTO outlog_inbox (consumer, event_id, position, applied_at)
	SELECT consumer, event_id, position, ?2 FROM outlog_parked WHERE consumer = ?1 AND event_id IN (` + parked.InGroup + `) ON CONFLICT DO NOTHING`

// running returns which of up to parked.Group effects still have the row that they were
// started for.
func (c *Consumer) running(ctx context.Context, tx *store.Tx, effects ...*effect) (map[string]bool, error) {
	generations := make(map[string]int64, len(effects))
	ids := make([]string, len(effects))
	for i, e := range effects {
		ids[i] = e.EventID
		generations[e.EventID] = e.generation
	}
	mine := make(map[string]bool, len(effects))
	args := append([]any{c.opts.Name, parked.Running}, parked.IDs(ids)...)
	_, err := store.All(ctx, tx, func(rows *sql.Rows, id *string) error {
		var generation int64
		err := rows.Scan(id, &generation)
		mine[*id] = generation == generations[*id]
		return err
	}, selectRunning, args...)
	return mine, err
}

// The + keeps SQLite from reading all that are running.
const selectRunning = `SELECT k.event_id, c.generation FROM outlog_parked k JOIN outlog_consumers c ON c.name = k.consumer
	WHERE k.consumer = ?1 AND +k.state = ?2 AND k.event_id IN (` + parked.InGroup + `)`
