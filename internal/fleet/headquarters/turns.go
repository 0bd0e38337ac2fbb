package headquarters

import (
	"context"
	"sync"
	"time"

	"outlog/internal/base/retry"
	"outlog/store"
)

// writeScheduler shares the database's writer fairly between the sites and the rest of the node.
//
// The writer serves its callers in order of arrival. If hundreds of sites are catching up,
// their long transactions would starve a consumer with its short ones. So requests wait here,
// and are admitted to the writer in rounds. After each round, the scheduler yields the writer
// to other callers for a limited time.
type turns struct {
	db *store.DB

	// These channels are unbuffered, so their blocked senders form two queues. Small requests use
	// live, so that they do not wait behind the sites that are catching up.
	live, backlog chan turn
}

// turn is a request that waits for the writer.
type turn struct {
	events int
	write  func()
}

const (
	// A round admits requests from each queue until they have maxRoundEvents events.
	roundEvents = 256
	// maxLiveEvents is the size of the largest request that uses the live queue.
	liveEvents = 8

	// maxQueueWait is less than 3 s, the shortest time that a site waits for a response.
	longestWait = 2 * time.Second

	// After a round, other callers get the writer for yieldFactor times the round's duration, up to
	// maxYield. The next round starts early once they have been idle for yieldIdleTime.
	othersShare = 3
	othersMost  = 500 * time.Millisecond
	othersIdle  = 2 * time.Millisecond
)

func newTurns(db *store.DB) *turns {
	return &turns{db: db, live: make(chan turn), backlog: make(chan turn)}
}

// submit queues write, which stores the given number of events, and waits until it has run. It
// returns false, without running write, if no round admits it within maxQueueWait or ctx ends
// first.
func (t *turns) do(ctx context.Context, events int, write func()) bool {
	queue := t.backlog
	if events <= liveEvents {
		queue = t.live
	}

	done := make(chan struct{})
	pending := turn{
		events: max(events, 1),
		write: func() {
			defer close(done)
			write()
		},
	}

	select {
	case queue <- pending:
		<-done
		return true
	case <-time.After(longestWait):
		return false
	case <-ctx.Done():
		return false
	}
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

		began := time.Now()
		live = fill(live, t.live)
		backlog = fill(backlog, t.backlog)

		// The writes of a round run concurrently, so that they share a group commit.
		var round sync.WaitGroup
		events := 0
		for _, q := range append(live, backlog...) {
			events += q.events
			round.Go(q.write)
		}
		round.Wait()

		if events > liveEvents {
			t.yield(ctx, min(othersShare*time.Since(began), othersMost))
		}
	}
}

// fillRound adds waiting requests from queue to round, until the round has maxRoundEvents
// events or the queue is empty.
func fill(round []turn, queue <-chan turn) []turn {
	events := 0
	for _, pending := range round {
		events += pending.events
	}

	for events < roundEvents {
		select {
		case pending := <-queue:
			round = append(round, pending)
			events += pending.events
		default:
			return round
		}
	}
	return round
}

// yield waits while other callers use the writer, for at most limit. It ignores the consumers'
// lag, because a consumer that waits for a slow webhook must not slow down the sites.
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
