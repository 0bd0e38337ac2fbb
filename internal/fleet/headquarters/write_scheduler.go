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
type writeScheduler struct {
	db *store.DB

	// These channels are unbuffered, so their blocked senders form two queues. Small requests use
	// live, so that they do not wait behind the sites that are catching up.
	live, backlog chan pendingWrite
}

// pendingWrite is a request that waits for the writer.
type pendingWrite struct {
	events int
	write  func()
}

const (
	// A round admits requests from each queue until they have maxRoundEvents events.
	maxRoundEvents = 256
	// maxLiveEvents is the size of the largest request that uses the live queue.
	maxLiveEvents = 8

	// maxQueueWait is less than 3 s, the shortest time that a site waits for a response.
	maxQueueWait = 2 * time.Second

	// After a round, other callers get the writer for yieldFactor times the round's duration, up to
	// maxYield. The next round starts early once they have been idle for yieldIdleTime.
	yieldFactor   = 3
	maxYield      = 500 * time.Millisecond
	yieldIdleTime = 2 * time.Millisecond
)

func newWriteScheduler(db *store.DB) *writeScheduler {
	return &writeScheduler{db: db, live: make(chan pendingWrite), backlog: make(chan pendingWrite)}
}

// submit queues write, which stores the given number of a site's events, and waits until it has
// run. Small writes have their own queue, so that they do not wait behind sites that catch up. It
// returns false, without running write, if ctx ends or write cannot start within maxQueueWait.
func (s *writeScheduler) submit(ctx context.Context, events int, write func()) bool {
	queue := s.backlog
	if events <= maxLiveEvents {
		queue = s.live
	}

	done := make(chan struct{})
	pending := pendingWrite{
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
	case <-time.After(maxQueueWait):
		return false
	case <-ctx.Done():
		return false
	}
}

// run executes the sites' queued writes in rounds, until ctx ends. Each round takes some small
// writes (live) and some large ones (backlog). After a large round, it leaves the database's writer
// to the rest of the node for a while, so that sites that catch up cannot starve the consumers.
func (s *writeScheduler) run(ctx context.Context) {
	for {
		var live, backlog []pendingWrite
		select {
		case <-ctx.Done():
			return
		case first := <-s.live:
			live = append(live, first)
		case first := <-s.backlog:
			backlog = append(backlog, first)
		}

		startedAt := time.Now()
		live = fillRound(live, s.live)
		backlog = fillRound(backlog, s.backlog)

		// The writes of a round run concurrently, so that they share a group commit.
		var round sync.WaitGroup
		events := 0
		for _, pending := range append(live, backlog...) {
			events += pending.events
			round.Go(pending.write)
		}
		round.Wait()

		if events > maxLiveEvents {
			s.yield(ctx, min(yieldFactor*time.Since(startedAt), maxYield))
		}
	}
}

// fillRound adds waiting requests from queue to round, until the round has maxRoundEvents
// events or the queue is empty.
func fillRound(round []pendingWrite, queue <-chan pendingWrite) []pendingWrite {
	events := 0
	for _, pending := range round {
		events += pending.events
	}

	for events < maxRoundEvents {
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
func (s *writeScheduler) yield(ctx context.Context, limit time.Duration) {
	deadline := time.Now().Add(limit)
	before := s.db.Stats()

	for time.Now().Before(deadline) && retry.Sleep(ctx, yieldIdleTime) {
		_, _, isWriting := s.db.Holder()
		after := s.db.Stats()
		hasWaiters := before.Waiting > 0 || after.Waiting > 0
		hasWritten := after.Holds.Count != before.Holds.Count || after.Commits.Count != before.Commits.Count
		if !isWriting && !hasWaiters && !hasWritten {
			return
		}
		before = after
	}
}
