package headquarters

import (
	"context"
	"sync"
	"time"

	"outlog/internal/base/retry"
	"outlog/store"
)

// turns shares the database's writer between the sites and the rest of the node.
//
// The writer serves its callers in order. Hundreds of sites that catch up are hundreds of
// callers with long transactions, and a consumer is one caller with short ones: in the same
// queue it would hardly move. So requests wait here and enter the writer in rounds. After a
// round the other callers keep the writer for as long as they use it, up to a limit.
type turns struct {
	db            *store.DB
	live, backlog chan turn // unbuffered: blocked senders are the queue
}

// turn is a request that waits for the writer.
type turn struct {
	events int
	write  func()
}

const (
	roundEvents = 256 // a round takes no more requests from a queue above this
	liveEvents  = 8   // a request with at most this many events does not wait for backlogs

	// longestWait is less than 3 s, the shortest time that a site waits for a response.
	longestWait = 2 * time.Second

	othersShare = 3                      // after a round, others get up to this multiple of its time,
	othersMost  = 500 * time.Millisecond // but no more than this,
	othersIdle  = 2 * time.Millisecond   // and only until they have not written for this long
)

func newTurns(db *store.DB) *turns {
	return &turns{db: db, live: make(chan turn), backlog: make(chan turn)}
}

// do runs write, which stores a number of events, in its turn. It returns false without
// running it if the turn does not come within longestWait, or ctx ends before.
func (t *turns) do(ctx context.Context, events int, write func()) bool {
	queue, done := t.backlog, make(chan struct{})
	if events <= liveEvents {
		queue = t.live
	}
	select {
	case queue <- turn{max(events, 1), func() { defer close(done); write() }}:
		<-done
		return true
	case <-time.After(longestWait):
	case <-ctx.Done():
	}
	return false
}

// run serves the queues until ctx ends.
func (t *turns) run(ctx context.Context) {
	for {
		var live, backlog []turn
		select {
		case <-ctx.Done():
			return
		case first := <-t.live:
			live = append(live, first)
		case first := <-t.backlog:
			backlog = append(backlog, first)
		}
		var round sync.WaitGroup // at the same time, so that they share syncs
		began, events := time.Now(), 0
		for _, q := range append(fill(live, t.live), fill(backlog, t.backlog)...) {
			events += q.events
			round.Go(q.write)
		}
		round.Wait()
		if events > liveEvents {
			t.yield(ctx, min(othersShare*time.Since(began), othersMost))
		}
	}
}

// fill adds waiting requests to a round, up to roundEvents.
func fill(round []turn, queue <-chan turn) []turn {
	for i, events := 0, 0; events < roundEvents; i++ {
		if i == len(round) {
			select {
			case q := <-queue:
				round = append(round, q)
			default:
				return round
			}
		}
		events += round[i].events
	}
	return round
}

// yield waits while other callers use the writer, at most for limit. It does not look at
// their lag: a consumer that waits for a slow webhook must not slow down the sites.
func (t *turns) yield(ctx context.Context, limit time.Duration) {
	end := time.Now().Add(limit)
	before := t.db.Stats()
	for time.Now().Before(end) && retry.Sleep(ctx, othersIdle) {
		_, _, writing := t.db.Holder()
		now := t.db.Stats()
		waited := before.Waiting > 0 || now.Waiting > 0
		wrote := now.Holds.Count != before.Holds.Count || now.Commits.Count != before.Commits.Count
		if !writing && !waited && !wrote {
			return
		}
		before = now
	}
}
