package outlogtest_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/parked"
	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

var (
	jobRequested     = event.Define[int]("job", "Requested")
	jobTimedOut      = event.Define[int]("timeout", "TimedOut")
	timeoutCancelled = event.Define[int]("timeout", "Cancelled")

	firstHour = time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
)

func atHour(hour int) time.Time { return firstHour.Add(time.Duration(hour) * time.Hour) }

func setTimer(hour int) outbox.Event {
	e := jobTimedOut.Event("1", 0)
	e.NotBefore = atHour(hour)
	return e
}

func moveTimer(hour int) outbox.Event {
	e := setTimer(hour)
	e.Supersedes = true
	return e
}

func cancelTimers() outbox.Event {
	e := timeoutCancelled.Event("1", 0)
	e.Supersedes = true
	return e
}

// jobCalls lists the events that a job's handler appends in each of its calls.
type jobCalls [][]outbox.Event

// pollingJob is a node with a fake clock, and a job whose handler is called again each hour.
type pollingJob struct {
	*outlogtest.Node
	t    *testing.T
	hour atomic.Int64

	mu        sync.Mutex
	callsLeft jobCalls
	stored    int   // the appends that were not repeats
	firedAt   []int // hours
}

// startJob makes the handler's first call at hour 0.
func startJob(t *testing.T, calls jobCalls) *pollingJob {
	job := &pollingJob{t: t, callsLeft: calls}
	job.Node = outlogtest.New(t,
		outlogtest.With(node.Options{Now: func() time.Time { return atHour(int(job.hour.Load())) }}),
		outlogtest.Handle(consumer.Options{
			Name:   "jobs",
			Start:  consumer.Beginning,
			Routes: []consumer.Route{jobRequested.Do(job.poll)},
			Clear:  func(context.Context, *store.Tx, int64) error { return nil },
		}),
		outlogtest.Handle(consumer.Options{
			Name:   "timeouts",
			Start:  consumer.Beginning,
			Routes: []consumer.Route{jobTimedOut.Do(job.recordTimeout)},
		}))

	job.MustAppend(jobRequested.Event("1", 0))
	job.Drain(t.Context())
	return job
}

func (j *pollingJob) poll(ctx context.Context, _ consumer.Event[int]) error {
	var hasMoreCalls bool
	err := j.Update(ctx, func(tx *store.Tx) error {
		j.mu.Lock()
		defer j.mu.Unlock()

		results, err := j.Append(ctx, tx, j.callsLeft[0]...)
		for _, result := range results {
			if !result.Repeat {
				j.stored++
			}
		}
		j.callsLeft = j.callsLeft[1:]
		hasMoreCalls = len(j.callsLeft) > 0
		return err
	})
	if err != nil {
		return consumer.Permanent(err)
	}

	if hasMoreCalls {
		return consumer.Later(nil, 30*time.Minute)
	}
	return nil
}

func (j *pollingJob) recordTimeout(context.Context, consumer.Event[int]) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.firedAt = append(j.firedAt, int(j.hour.Load()))
	return nil
}

// addApplyConsumer adds a consumer of the kind that waits for the stream to announce events.
func (j *pollingJob) addApplyConsumer() {
	ignore := func(context.Context, *store.Tx, consumer.Event[int]) error { return nil }
	options := consumer.Options{Name: "audit", Start: consumer.Beginning, Routes: []consumer.Route{jobTimedOut.Apply(ignore)}}
	require.NoError(j.t, j.Handle(options))
}

func (j *pollingJob) runUntil(hour int64) {
	for j.hour.Load() < hour {
		j.hour.Add(1)
		j.Drain(j.t.Context())
	}
}

func TestRetriedHandlerControlsItsTimers(t *testing.T) {
	for name, c := range map[string]struct {
		calls       jobCalls
		wantStored  int
		wantFiredAt []int
	}{
		"moves a timer": {
			calls:      jobCalls{{moveTimer(2)}, {moveTimer(3)}, {moveTimer(4)}},
			wantStored: 3, wantFiredAt: []int{4},
		},
		"moves a timer back to an earlier time": {
			calls:      jobCalls{{moveTimer(4)}, {moveTimer(5)}, {moveTimer(4)}},
			wantStored: 3, wantFiredAt: []int{4},
		},
		"repeats a move to the same time": {
			calls:      jobCalls{{moveTimer(4), setTimer(5)}, {moveTimer(4), setTimer(5)}},
			wantStored: 2, wantFiredAt: []int{4, 5},
		},
		"repeats a timer that has fired": {
			calls:      jobCalls{{moveTimer(1)}, {}, {moveTimer(1)}},
			wantStored: 1, wantFiredAt: []int{1},
		},
		"only sets a timer": {
			calls:      jobCalls{{setTimer(1)}, {setTimer(2)}, {setTimer(3)}},
			wantStored: 1, wantFiredAt: []int{1},
		},
		"only cancels": {
			calls:      jobCalls{{cancelTimers()}, {cancelTimers()}},
			wantStored: 1,
		},
		"sets a cancelled timer again": {
			calls:      jobCalls{{setTimer(4), cancelTimers()}, {setTimer(4)}},
			wantStored: 3, wantFiredAt: []int{4},
		},
		"cancels and sets": {
			calls:      jobCalls{{cancelTimers(), setTimer(3)}, {cancelTimers(), setTimer(4)}},
			wantStored: 4, wantFiredAt: []int{4},
		},
		"replaces a timer of the same call": {
			calls:      jobCalls{{setTimer(3), moveTimer(5)}, {setTimer(3), moveTimer(5)}},
			wantStored: 4, wantFiredAt: []int{5},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				job := startJob(t, c.calls)
				job.runUntil(6)

				require.Equal(t, c.wantFiredAt, job.firedAt)
				require.Equal(t, c.wantStored, job.stored)
			})
		})
	}
}

// The timeout fires when the handler's latest instruction says so, whatever earlier calls have appended.
func TestRandomTimerMoves(t *testing.T) {
	const callCount, longestDelay = 20, 4
	seed := testkit.Seed(t)

	for history := range testkit.Sized[uint64](2, 20) {
		random := rand.New(rand.NewPCG(seed, history))
		calls := make(jobCalls, callCount)
		var wantFiredAt []int
		for hour := range calls {
			for range random.IntN(3) {
				if last := len(wantFiredAt) - 1; last >= 0 && wantFiredAt[last] > hour {
					wantFiredAt = wantFiredAt[:last] // Each instruction withdraws the pending timer.
				}

				dueAt := hour + 1 + random.IntN(longestDelay)
				switch random.IntN(3) {
				case 0:
					calls[hour] = append(calls[hour], cancelTimers())
				case 1:
					calls[hour] = append(calls[hour], moveTimer(dueAt))
					wantFiredAt = append(wantFiredAt, dueAt)
				case 2:
					calls[hour] = append(calls[hour], cancelTimers(), setTimer(dueAt))
					wantFiredAt = append(wantFiredAt, dueAt)
				}
			}
		}

		t.Run(fmt.Sprint("history ", history), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				job := startJob(t, calls)
				job.runUntil(callCount + longestDelay)

				require.ElementsMatch(t, wantFiredAt, job.firedAt)
			})
		})
	}
}

func TestReplayDoesNotSetOldTimersAgain(t *testing.T) {
	const jobPosition = 1

	for name, replay := range map[string]func(context.Context, *store.Tx) error{
		"reset": func(ctx context.Context, tx *store.Tx) error {
			_, err := consumer.RequestReset(ctx, tx, "jobs", consumer.ResetRequest{To: "0", Force: true}, tx.Now())
			return err
		},
		"resend": func(ctx context.Context, tx *store.Tx) error {
			_, err := parked.Queue{Consumer: "jobs"}.Resend(ctx, tx, parked.HistoryEntry{}, jobPosition)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				job := startJob(t, jobCalls{{moveTimer(1)}})
				job.runUntil(2)

				job.callsLeft = jobCalls{{moveTimer(4)}, {moveTimer(5)}}
				require.NoError(t, job.Update(t.Context(), func(tx *store.Tx) error { return replay(t.Context(), tx) }))
				job.Drain(t.Context())
				job.runUntil(6)

				require.Empty(t, job.callsLeft)
				require.Equal(t, []int{1}, job.firedAt)
			})
		})
	}
}

// The bubble's time stands for real time here, and passes only while everything waits.
func TestDrainFollowsAFakeClockAtOnce(t *testing.T) {
	const hours, pollInterval = 10, time.Second

	var timers []outbox.Event
	var moves jobCalls
	for hour := range hours {
		timers = append(timers, setTimer(hour+1))
		moves = append(moves, []outbox.Event{moveTimer(min(hour+2, hours))})
	}

	for name, calls := range map[string]jobCalls{"timers fire": {timers}, "a timer is moved": moves} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				job := startJob(t, calls)
				job.addApplyConsumer()

				began := time.Now()
				job.runUntil(hours)

				require.Contains(t, job.firedAt, hours)
				require.Less(t, time.Since(began), hours*pollInterval/4)
			})
		})
	}
}
