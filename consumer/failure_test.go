package consumer_test

import (
	"bytes"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	_ "time/tzdata" // the zones, on machines that have none

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/store"
)

// TestFailuresAreRecorded: what happened is in outlog_attempts, once
// per attempt, with the stack of the handler.
func TestFailuresAreRecorded(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("panic", "goexit", "error")
	opts := applyOptions("c", func(ctx context.Context, tx *store.Tx, e placedEvent) error {
		return handlerFailures[e.AggregateID]()
	})
	opts.MaxAttempts = 2

	c, stop := f.run(unavailableSource{}, opts)
	// A fingerprint is six bytes of a hash, in hexadecimal.
	f.waitForCount(3, `outlog_parked WHERE state = 'dead' AND failed_at > 0 AND length(fingerprint) = 12`)
	stop()

	const attempts = 3 * 2 // three events fail twice each
	require.Equal(t, int64(attempts), c.Status().Failed)
	require.Zero(t, c.Status().Latency.Count, "nothing was applied")
	require.GreaterOrEqual(t, c.Status().Handlers.Count, uint64(attempts))
	f.waitForValue("2 2 2",
		`SELECT group_concat(n, ' ') FROM (SELECT count(*) AS n FROM outlog_attempts WHERE outcome = 'failed' GROUP BY event_id)`)
	f.waitForCount(4, `outlog_attempts
		WHERE stack LIKE '%failure_test.go%' AND (error LIKE '%with an error value%' OR error LIKE '%Goexit%')`)
	f.waitForCount(0, `outlog_inbox`)
}

// provokeFullDatabase gets SQLITE_FULL without a full disk, by using up the last rowid.
func provokeFullDatabase(ctx context.Context, tx *store.Tx) error {
	_, err := tx.ExecContext(ctx, `INSERT INTO effects (n) VALUES (9223372036854775807), (NULL)`)
	return err
}

// TestHiddenDatabaseErrorUsesNoAttempt: a statement of the
// handler meets a full database, and the handler loses the error, panics over
// it, or hides it.
func TestHiddenDatabaseErrorUsesNoAttempt(t *testing.T) {
	for name, react := range map[string]func(error) error{
		"chain lost": func(err error) error { return fmt.Errorf("reserve: %v", err) },
		"permanent":  func(err error) error { return consumer.Permanent(fmt.Errorf("reserve: %v", err)) },
		"hidden":     func(error) error { return nil },
		"panic":      func(err error) error { panic(err.Error()) },
		"goexit":     func(error) error { return handlerFailures["goexit"]() },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.exec(`CREATE TABLE bulk (b BLOB) STRICT`)
			last := f.appendPlaced("good", "a", "a")
			var full atomic.Bool
			full.Store(true)
			c, _ := f.run(unavailableSource{},
				applyOptions("c", func(ctx context.Context, tx *store.Tx, e placedEvent) error {
					if full.Load() && e.AggregateID == "a" {
						if err := provokeFullDatabase(ctx, tx); err != nil {
							return react(err)
						}
					}
					return recordEffect(ctx, tx, "c", e)
				}))

			require.Eventually(t, func() bool { return !c.Status().TroubleSince.IsZero() }, testkit.Limit, time.Millisecond)
			require.Contains(t, c.Status().LastError, "full")
			f.waitForCount(0, `outlog_parked`)
			require.Zero(t, f.count(`outlog_attempts`))

			full.Store(false)
			require.NoError(t, f.waitApplied(c, last))
			require.Equal(t, "good1 a1 a2", f.effects("c"))
		})
	}
}

// A handler cannot open a SQLite file of the application. That fails its event, and blocks no other.
func TestErrorOfAnotherDatabaseUsesAnAttempt(t *testing.T) {
	missing := "file:" + filepath.Join(t.TempDir(), "tenant.db") + "?mode=ro"
	lookUp := func(e placedEvent) error {
		if e.AggregateID != "tenant" {
			return nil
		}
		db, err := sql.Open("sqlite", missing)
		require.NoError(t, err)
		defer db.Close()
		return fmt.Errorf("look up settings: %w", db.Ping())
	}

	for name, route := range map[string]consumer.Route{
		"apply": applyRoute(lookUp),
		"do":    doRoute(lookUp),
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.appendPlaced("tenant", "a")
			opts := baseOptions("c")
			opts.MaxAttempts = 2
			opts.Routes = []consumer.Route{route}

			f.run(unavailableSource{}, opts)
			f.waitForValue("dead", `SELECT state FROM outlog_parked WHERE position = 1`)
			require.EqualValues(t, 2, f.queryInt(`SELECT attempts FROM outlog_parked WHERE position = 1`))
			f.waitForCount(1, `outlog_inbox WHERE position = 2`)
		})
	}
}

// TestDeferredForeignKeyBlamesItsEvent: a violation that shows only at the
// commit is the event's failure, not the batch's.
func TestDeferredForeignKeyBlamesItsEvent(t *testing.T) {
	f := newFixture(t)
	f.exec(`CREATE TABLE parent (id TEXT PRIMARY KEY) STRICT`)
	f.exec(`CREATE TABLE child (id TEXT REFERENCES parent DEFERRABLE INITIALLY DEFERRED) STRICT`)
	f.appendPlaced("good", "bad", "fair")
	c, _ := f.run(unavailableSource{}, applyOptions("c", func(ctx context.Context, tx *store.Tx, e placedEvent) error {
		if e.AggregateID == "bad" {
			_, err := tx.ExecContext(ctx, `INSERT INTO child VALUES ('orphan')`)
			return err
		}
		return recordEffect(ctx, tx, "c", e)
	}))

	require.NoError(t, f.waitApplied(c, 3))
	require.Equal(t, "good1 fair1", f.effects("c"))
	f.waitForCount(1, `outlog_parked WHERE position = 2 AND last_error LIKE '%foreign key%'`)
}

// nilError is an error whose methods panic.
type nilError struct{ text string }

func (n *nilError) Error() string { return n.text }

func TestErrorsThatPanicAreFailures(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("bad", "good")
	c, _ := f.run(unavailableSource{}, applyOptions("c", recordThen("c", func(e placedEvent) error {
		if e.AggregateID == "bad" {
			return (*nilError)(nil)
		}
		return nil
	})))

	require.NoError(t, f.waitApplied(c, 2))
	f.waitForCount(1, `outlog_parked WHERE position = 1 AND attempts > 0`)
}

// TestOutageInTheMiddleOfABatch: what came before it is applied, the cursor is
// just before the event, nothing is counted or parked, and it continues in order.
func TestOutageInTheMiddleOfABatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		last := f.appendPlaced("a", "b", "c", "b")
		outageEnd := time.Now().Add(time.Hour)
		calls := 0
		c, _ := f.run(unavailableSource{}, withPoll(applyOptions("c", recordThen("c", func(e placedEvent) error {
			if e.AggregateID == "c" && time.Now().Before(outageEnd) {
				calls++
				require.Equal(t, 1, e.Attempt)
				return consumer.Outage(errors.New("no route to host"))
			}
			return nil
		})), time.Minute))

		time.Sleep(59 * time.Minute)
		require.Equal(t, "a1 b1", f.effects("c"))
		f.waitForValue("2", `SELECT position FROM outlog_consumers`)
		require.Zero(t, f.count(`outlog_parked`))
		require.Zero(t, f.count(`outlog_attempts`))
		require.Contains(t, c.Status().PausedReason, "no route to host")
		require.False(t, c.Status().PausedSince.IsZero())

		time.Sleep(3 * time.Minute)
		require.NoError(t, f.waitApplied(c, last))
		require.Equal(t, "a1 b1 c1 b2", f.effects("c"))
		require.Zero(t, c.Status().PausedSince)
		// One probe every 10 s (maxProbeInterval) makes 360 calls in an hour, and the first ones come faster.
		require.Less(t, calls, 400, "the pauses grow to 10 s")
		require.Equal(t, int64(calls), c.Status().Outages)
		require.Equal(t, uint64(4), c.Status().Latency.Count)
		require.Greater(t, c.Status().Latency.Sum, (2 * time.Hour).Seconds(), "two of them waited")
	})
}

// manyAggregates is twice the number of failing aggregates that trips the circuit breaker.
const manyAggregates = 40

// When the events of many aggregates fail in a row, the consumer reports that and backs off until one
// succeeds.
func TestManyFailuresTripTheCircuitBreaker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.appendPlaced(numberedIDs("k", manyAggregates)...)
		var broken atomic.Bool
		broken.Store(true)
		var out testkit.Lines
		opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
			if broken.Load() {
				return errors.New("all of them")
			}
			return nil
		}))
		opts.BackoffMin = time.Second
		opts.BackoffMax = time.Second
		opts.MaxAttempts = 1000
		opts.Poll = time.Second
		opts.Logger = slog.New(slog.NewTextHandler(&out, nil))

		c, _ := f.run(unavailableSource{}, opts)
		time.Sleep(10 * time.Second)
		require.Equal(t, "events of many aggregates fail in a row", c.Status().PausedReason)

		broken.Store(false)
		// After ordinary failures, probes are at most a second apart (maxProbeIntervalOnFailures).
		time.Sleep(15 * time.Second)
		require.Zero(t, c.Status().PausedSince)
		f.waitForCount(manyAggregates, `effects`)
		require.Equal(t, 1, strings.Count(out.String(), "backing off after failures"), "one line at its start")
		require.Contains(t, out.String(), "paused_for=")
	})
}

// TestPermanentFailuresDoNotTripTheBreaker: many events that can never be applied are dead at
// once, and later events do not wait.
func TestPermanentFailuresDoNotTripTheBreaker(t *testing.T) {
	failPermanently := func(placedEvent) error { return consumer.Permanent(errors.New("no use")) }
	for name, route := range map[string]consumer.Route{
		"Apply": consumer.Apply("Placed", recordThen("c", failPermanently)),
		"Do":    doRoute(failPermanently),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				f.appendPlaced(numberedIDs("k", manyAggregates)...)
				var out testkit.Lines
				opts := baseOptions("c")
				opts.Routes = []consumer.Route{route}
				opts.Logger = slog.New(slog.NewTextHandler(&out, nil))

				f.run(unavailableSource{}, opts)
				f.waitForCount(manyAggregates, `outlog_parked WHERE state = 'dead'`)
				require.NotContains(t, out.String(), "backing off after failures")
			})
		})
	}
}

func TestRetryAfterIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.appendPlaced("a")
		var callTimes []time.Time
		f.run(unavailableSource{}, withPoll(applyOptions("c", recordThen("c", func(e placedEvent) error {
			callTimes = append(callTimes, time.Now())
			if e.Attempt == 1 {
				return consumer.RetryAfter(time.Hour, errors.New("too many requests"))
			}
			return nil
		})), time.Minute))

		time.Sleep(2 * time.Hour)
		require.Len(t, callTimes, 2)
		require.WithinDuration(t, callTimes[0].Add(time.Hour), callTimes[1], 100*time.Millisecond)
	})
}

// TestDueEventsAreReadOnlyOnce: of many large events that are due together, a batch
// reads those it has time for.
func TestDueEventsAreReadOnlyOnce(t *testing.T) {
	if testing.Short() {
		t.Skip("much work of one goroutine")
	}
	synctest.Test(t, func(t *testing.T) {
		const events, size = 60, 100_000
		f := newFixture(t)
		require.NoError(t, f.db.Update(context.Background(), func(tx *store.Tx) error {
			for i := range events {
				_, err := f.log.Append(context.Background(), tx, outbox.Event{
					AggregateType: "order",
					AggregateID:   fmt.Sprint(i),
					Type:          "Placed",
					Data:          strings.Repeat("x", size),
				})
				if err != nil {
					return err
				}
			}
			return nil
		}))
		opts := withPoll(applyOptions("c", func(_ context.Context, _ *store.Tx, e placedEvent) error {
			if e.Attempt == 1 {
				return consumer.RetryAfter(time.Hour, errors.New("later"))
			}
			time.Sleep(20 * time.Millisecond) // longer than BatchTime
			return nil
		}), time.Minute)
		f.run(unavailableSource{}, opts)
		time.Sleep(30 * time.Minute)

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		time.Sleep(time.Hour)
		runtime.ReadMemStats(&after)

		f.waitForCount(events, `outlog_inbox`)
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(10*events*size), "each is read once, not in every batch")
	})
}

// TestBlockedEventsAreNotReadAgain: however many events a dead one blocks, a batch does not read them
// all for each new one.
func TestBlockedEventsAreNotReadAgain(t *testing.T) {
	if testing.Short() {
		t.Skip("much work of one goroutine")
	}
	f := newFixture(t)
	const blockedEvents, newEvents, maxAllocated = 3000, 64, 4 << 20
	last := f.appendPlaced(slices.Repeat([]string{"a"}, blockedEvents)...)
	c, _ := f.run(unavailableSource{}, applyOptions("c", recordThen("c", func(placedEvent) error {
		return consumer.Permanent(errors.New("broken"))
	})))
	require.ErrorIs(t, f.waitApplied(c, last), consumer.ErrParked)

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	last = f.appendPlaced(slices.Repeat([]string{"a"}, newEvents)...)
	require.ErrorIs(t, f.waitApplied(c, last), consumer.ErrParked)
	runtime.ReadMemStats(&after)

	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(maxAllocated))
}

// A consumer commits nothing while it has no events, waits for a retry, or is paused.
func TestIdleConsumerOpensNoTransaction(t *testing.T) {
	for name, begin := range map[string]func(f *consumerFixture){
		"nothing to do": func(*consumerFixture) {},
		"parked":        func(f *consumerFixture) { f.appendPlaced("later") },
		"paused": func(f *consumerFixture) {
			f.exec(`UPDATE outlog_consumers SET paused = 1`)
			f.appendPlaced("a")
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var commits atomic.Int64
				f := newFixtureWithStore(t, store.Options{Failpoint: func(point string) error {
					if point == "store.before-commit" {
						commits.Add(1)
					}
					return nil
				}})
				opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
					if e.AggregateID == "later" {
						return consumer.RetryAfter(time.Hour, errors.New("later"))
					}
					return nil
				}))
				opts.Poll = time.Second
				f.run(unavailableSource{}, opts)
				time.Sleep(time.Second)
				begin(f)
				time.Sleep(10 * time.Second)

				before := commits.Load()
				time.Sleep(10 * time.Minute)
				require.Equal(t, before, commits.Load())
			})
		})
	}
}

// A clock that steps back does not postpone a retry by the size of the step.
func TestClockStepsBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var back atomic.Int64
		f := newFixtureWithStore(t, store.Options{Now: func() time.Time {
			return time.Now().Add(-time.Duration(back.Load()))
		}})
		last := f.appendPlaced("a")
		opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
			if e.Attempt == 1 {
				return consumer.RetryAfter(10*time.Second, errors.New("not yet"))
			}
			return nil
		}))
		opts.Poll = time.Second

		_, stop := f.run(unavailableSource{}, opts)
		time.Sleep(time.Second)
		f.waitForValue("retrying", `SELECT state FROM outlog_parked`)
		stop() // its timer is the one thing that remembers the old time

		back.Store(int64(10 * time.Hour))
		c, _ := f.run(unavailableSource{}, opts)
		time.Sleep(2 * time.Second)
		require.NoError(t, f.waitApplied(c, last))
	})
}

// Times are stored in UTC, and a retry keeps its delay across a change of daylight saving time.
func TestTimeZoneDoesNotMatter(t *testing.T) {
	for _, tc := range []struct{ name, zone, change string }{
		{name: "half-hour offset without summer time", zone: "Asia/Kolkata", change: "2026-03-29T01:00:00Z"},
		{name: "02:00 becomes 03:00", zone: "Europe/Berlin", change: "2026-03-29T01:00:00Z"},
		{name: "03:00 becomes 02:00", zone: "Europe/Berlin", change: "2026-10-25T01:00:00Z"},
		{name: "02:00 becomes 01:00", zone: "America/New_York", change: "2026-11-01T06:00:00Z"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			zone, err := time.LoadLocation(tc.zone)
			require.NoError(t, err)
			change, err := time.Parse(time.RFC3339, tc.change)
			require.NoError(t, err)
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				now := func() time.Time { return change.Add(time.Since(began) - 30*time.Minute).In(zone) }
				f := newFixtureWithStore(t, store.Options{Now: now})
				last := f.appendPlaced("a")
				opts := withPoll(applyOptions("c", recordThen("c", func(e placedEvent) error {
					require.Equal(t, time.UTC, e.CreatedAt.Location())
					require.Equal(t, change.Add(-30*time.Minute), e.CreatedAt)
					if e.Attempt == 1 {
						return consumer.RetryAfter(time.Hour, errors.New("again"))
					}
					return nil
				})), time.Minute)

				_, stop := f.run(unavailableSource{}, opts)
				time.Sleep(59 * time.Minute)
				f.waitForValue("retrying", `SELECT state FROM outlog_parked WHERE position = ?`, last)

				time.Sleep(2 * time.Minute)
				f.waitForCount(0, `outlog_parked`)
				stop()
				require.Equal(t, "a1", f.effects("c"))
				applied := f.queryInt(`SELECT applied_at FROM outlog_inbox`)
				require.WithinDuration(t, change.Add(30*time.Minute), time.UnixMicro(applied), time.Second)
			})
		})
	}
}

// TestBlockedEventsAreReleasedAtOnce: once the first of a hundred succeeds the others follow
// at once, without a poll in between.
func TestBlockedEventsAreReleasedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		const chainLength = 100
		last := f.appendPlaced(slices.Repeat([]string{"a"}, chainLength)...)
		var repaired atomic.Bool
		opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
			if !repaired.Load() {
				return consumer.Permanent(errors.New("broken"))
			}
			return nil
		}))
		opts.Poll = time.Minute

		c, _ := f.run(unavailableSource{}, opts)
		time.Sleep(time.Second)
		f.waitForCount(chainLength-1, `outlog_parked WHERE state = 'blocked'`)

		repaired.Store(true)
		f.exec(`UPDATE outlog_parked SET state = 'retrying', attempts = 0, next_attempt_at = 0 WHERE state = 'dead'`)
		time.Sleep(time.Minute) // the poll that sees the redrive
		start := time.Now()
		require.NoError(t, f.waitApplied(c, last))
		require.Less(t, time.Since(start), 100*time.Millisecond)
	})
}

// TestFailingEventsDoNotStarveTheLog: parked events that are due again as soon
// as they have failed do not keep fresh ones from being applied.
func TestFailingEventsDoNotStarveTheLog(t *testing.T) {
	const pastBackoff = 10 * time.Millisecond // The options back off for at most 2 ms.
	const maxFailures = 20                    // generous; a starved log would wait until all attempts are used

	var clockOffset atomic.Int64 // the store's clock runs ahead of any backoff
	f := newFixtureWithStore(t, store.Options{Now: func() time.Time {
		return time.Now().Add(time.Duration(clockOffset.Load()))
	}})
	f.appendPlaced("bad1", "bad2", "bad3")
	last := f.appendPlaced(numberedIDs("good", 30)...)
	failures, failuresBeforeLastSuccess := 0, 0
	opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
		if strings.HasPrefix(e.AggregateID, "bad") {
			clockOffset.Add(int64(pastBackoff))
			failures++
			return errors.New("poison")
		}
		failuresBeforeLastSuccess = failures
		return nil
	}))
	opts.MaxAttempts = 1000

	c, stop := f.run(unavailableSource{}, opts)
	require.NoError(t, f.waitApplied(c, last))
	stop()

	require.Less(t, failuresBeforeLastSuccess, maxFailures, "the log has its turn after each failure")
}

// TestDeadEventDoesNotBlockUnderSkip: under OnDead Skip a dead event blocks nothing, but one
// that is still being retried does. A redriven event is handled before a later one
// that is waiting.
func TestDeadEventDoesNotBlockUnderSkip(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a", "a", "a")
	var repaired atomic.Bool
	opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
		if e.AggregateVersion < 3 && !repaired.Load() {
			return errors.New("broken")
		}
		return nil
	}))
	opts.OnDead = consumer.Skip
	opts.MaxAttempts = 2

	c, _ := f.run(unavailableSource{}, opts)
	require.Eventually(t, func() bool { return f.waitApplied(c, 3) == nil }, testkit.Limit, time.Millisecond)
	f.waitForValue("1:dead 2:dead",
		`SELECT group_concat(position || ':' || state, ' ' ORDER BY position) FROM outlog_parked`)
	require.Equal(t, "a3", f.effects("c"))

	// Both dead events are redriven, and the second is due before the first.
	repaired.Store(true)
	f.exec(`UPDATE outlog_parked SET state = 'retrying', attempts = 0, delay_us = 10000000,
		next_attempt_at = CASE position WHEN 1 THEN ? ELSE 0 END WHERE state = 'dead'`,
		f.db.Now().Add(300*time.Millisecond).UnixMicro())
	f.waitForCount(0, `outlog_parked`)
	require.Equal(t, "a3 a1 a2", f.effects("c"))
}

// TestOnDeadMayChange: events that a dead one blocked continue when the consumer
// starts with OnDead Skip, and later ones wait again when it starts with Block.
func TestOnDeadMayChange(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a", "a", "a")
	opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
		if e.AggregateVersion == 1 {
			return consumer.Permanent(errors.New("broken"))
		}
		return nil
	}))

	_, stop := f.run(unavailableSource{}, opts)
	f.waitForCount(2, `outlog_parked WHERE state = 'blocked'`)
	stop()

	opts.OnDead = consumer.Skip
	c, stop := f.run(unavailableSource{}, opts)
	require.Eventually(t, func() bool { return f.waitApplied(c, 3) == nil }, testkit.Limit, time.Millisecond)
	stop()
	require.Equal(t, "a2 a3", f.effects("c"))

	opts.OnDead = consumer.Block
	f.run(unavailableSource{}, opts)
	f.appendPlaced("a")
	f.waitForValue("4:blocked",
		`SELECT coalesce(group_concat(position || ':' || state), '') FROM outlog_parked WHERE state <> 'dead'`)
	_, err := consumer.Checks[0].Run(t.Context(), f.db.Reader())
	require.NoError(t, err, "what Skip let go is no fault under Block")

	// The check still finds an event that overtakes the dead one under Block.
	checkErr := f.db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(),
			`INSERT INTO outlog_inbox SELECT consumer, event_id, position, 1 FROM outlog_parked WHERE position = 4`)
		require.NoError(t, err)
		_, err = tx.ExecContext(t.Context(), `DELETE FROM outlog_parked WHERE position = 4`)
		require.NoError(t, err)
		_, err = consumer.Checks[0].Run(t.Context(), tx)
		return err
	})
	require.ErrorContains(t, checkErr,
		"event at position 4 was applied although an earlier event of its aggregate is parked")
}

// TestParkedEventWithoutLogRow: the log row was removed by force; the event is dead
// with that reason and the consumer does not spin on it.
func TestParkedEventWithoutLogRow(t *testing.T) {
	f := newUnverifiedFixture(t, store.Options{Path: emptyDB(t)})
	defer f.db.Close()
	f.appendPlaced("a")
	opts := applyOptions("c", recordThen("c", func(placedEvent) error {
		return consumer.RetryAfter(time.Minute, errors.New("later"))
	}))
	_, stop := f.run(unavailableSource{}, opts)
	f.waitForValue("retrying", `SELECT state FROM outlog_parked`)
	stop()

	f.exec(`UPDATE outlog_meta SET pruned_through = 1`)
	f.exec(`DELETE FROM outbox`)
	f.exec(`UPDATE outlog_parked SET next_attempt_at = 0`)

	_, stop = f.run(unavailableSource{}, opts)
	f.waitForValue("dead", `SELECT state FROM outlog_parked`)
	f.waitForValue("the event is not in the log any more", `SELECT last_error FROM outlog_parked`)
	stop()
}

// TestHandlerContextEndsWithIt: work that a handler leaves running sees its context end.
func TestHandlerContextEndsWithIt(t *testing.T) {
	f := newFixture(t)
	last := f.appendPlaced("a")
	var handlerCtx context.Context
	c, stop := f.run(unavailableSource{}, applyOptions("c", func(ctx context.Context, tx *store.Tx, e placedEvent) error {
		handlerCtx = ctx
		return recordEffect(ctx, tx, "c", e)
	}))

	require.NoError(t, f.waitApplied(c, last))
	stop()

	require.ErrorIs(t, handlerCtx.Err(), context.Canceled)
	require.ErrorIs(t, f.db.Update(handlerCtx, func(*store.Tx) error { return nil }), context.Canceled)
}

// TestStopReportsAStuckHandler: a handler that never returns does not block Run,
// whose error names it. Its work is not stored.
func TestStopReportsAStuckHandler(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a")
	entered, release := make(chan struct{}), make(chan struct{})
	var out testkit.Lines
	opts := applyOptions("c", func(ctx context.Context, tx *store.Tx, e placedEvent) error {
		close(entered)
		<-release
		return errors.New("too late")
	})
	opts.DrainTimeout = 10 * time.Millisecond
	opts.Logger = slog.New(slog.NewTextHandler(&out, nil))

	c, err := consumer.New(f.db, f.log, unavailableSource{}, opts)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- c.Run(ctx) }()
	testkit.Receive(t, entered)
	require.Contains(t, c.Status().Handling, "Placed ")

	cancel()
	require.ErrorIs(t, testkit.Receive(t, done), consumer.ErrStuck)
	require.Contains(t, out.String(), "is left behind")

	close(release)
	f.waitForCount(0, `outlog_parked`)
	require.Zero(t, f.count(`outlog_attempts`))
}

// Run returns ErrStuck if Clear does not return, and the reset stays pending.
func TestStopDuringAClearThatHangs(t *testing.T) {
	f := newFixture(t)
	last := f.appendPlaced("a")
	entered, release := make(chan struct{}), make(chan struct{})
	opts := recordingOptions("c")
	opts.DrainTimeout = 10 * time.Millisecond
	opts.Clear = func(context.Context, *store.Tx, int64) error {
		close(entered)
		<-release
		return errors.New("too late")
	}

	c, err := consumer.New(f.db, f.log, unavailableSource{}, opts)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- c.Run(ctx) }()
	require.NoError(t, f.waitApplied(c, last))

	_, err = admin.RequestReset(t.Context(), f.db, "c", consumer.ResetRequest{To: "beginning"})
	require.NoError(t, err)
	testkit.Receive(t, entered)

	cancel()
	require.ErrorIs(t, testkit.Receive(t, done), consumer.ErrStuck)
	close(release)
	f.waitForValue("1", `SELECT position FROM outlog_consumers`)
	require.Zero(t, f.queryInt(`SELECT done_at FROM outlog_requests`))
}

// A consumer does not start if events after its cursor were pruned, because it would silently miss them.
func TestConsumerBelowTheHorizonIsRefused(t *testing.T) {
	f := newFixture(t)
	last := f.appendPlaced("a", "b", "c")
	opts := recordingOptions("c")
	c, stop := f.run(unavailableSource{}, opts)
	require.NoError(t, f.waitApplied(c, last))
	stop()

	f.appendPlaced("d")
	f.exec(`UPDATE outlog_meta SET pruned_through = 4`)
	f.exec(`DELETE FROM outbox WHERE position <= 4`)
	f.exec(`DELETE FROM outlog_inbox`)

	c, err := consumer.New(f.db, f.log, unavailableSource{}, opts)
	require.NoError(t, err)
	require.ErrorIs(t, c.Run(testkit.Limited(t)), consumer.ErrPruned)
}

// TestWaitAppliedGivesUpOnlyAfterAFailure: it waits for an event whose turn has not
// come, and gives up on one that failed or is blocked by one that did.
func TestWaitAppliedGivesUpOnlyAfterAFailure(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a", "a")
	entered, release := make(chan struct{}, 2), make(chan struct{})
	opts := recordingOptions("c")
	opts.Routes = []consumer.Route{consumer.Do("Placed", func(ctx context.Context, e placedEvent) error {
		entered <- struct{}{}
		<-release
		if e.AggregateVersion == 2 {
			return consumer.Permanent(errors.New("no"))
		}
		return nil
	})}
	c, _ := f.run(unavailableSource{}, opts)
	testkit.Receive(t, entered)

	waitBriefly := func(position int64) error {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		defer cancel()
		return c.WaitApplied(ctx, position)
	}
	require.ErrorIs(t, waitBriefly(1), context.DeadlineExceeded)
	require.ErrorIs(t, waitBriefly(2), context.DeadlineExceeded, "it waits for an event that is running")

	close(release)
	require.NoError(t, f.waitApplied(c, 1))
	require.ErrorIs(t, f.waitApplied(c, 2), consumer.ErrParked)

	f.appendPlaced("a")
	require.Eventually(t, func() bool {
		return errors.Is(f.waitApplied(c, 3), consumer.ErrParked)
	}, testkit.Limit, time.Millisecond)
}

// An idle consumer that cannot read its parked events retries each second. It logs the failure and the
// recovery once each.
func TestUnreadableParkedTableIsLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		var out bytes.Buffer
		opts := withPoll(recordingOptions("c"), time.Second)
		opts.Logger = slog.New(slog.NewTextHandler(&out, nil))
		c, stop := f.run(unavailableSource{}, opts)
		require.NoError(t, f.waitApplied(c, f.appendPlaced("a")))

		f.exec(`ALTER TABLE outlog_parked RENAME TO away`)
		time.Sleep(10 * time.Second)
		f.exec(`ALTER TABLE away RENAME TO outlog_parked`)
		time.Sleep(10 * time.Second)
		stop()

		require.Equal(t, 1, strings.Count(out.String(), "could not check parked events"), out.String())
		require.Equal(t, 1, strings.Count(out.String(), "parked events are checked again"), out.String())
	})
}

// An event that is parked while the clock is a day ahead is retried soon after the clock is corrected.
func TestClockAheadForAMoment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ahead atomic.Int64
		f := newFixtureWithStore(t, store.Options{Now: func() time.Time {
			return time.Now().Add(time.Duration(ahead.Load()))
		}})
		opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
			if e.Attempt == 1 {
				ahead.Store(int64(24 * time.Hour))
				return consumer.RetryAfter(500*time.Millisecond, errors.New("once"))
			}
			return nil
		}))
		opts.Poll = 300 * time.Millisecond
		f.run(nil, opts)
		f.waitForCount(0, `outlog_parked WHERE 1 = (SELECT count(*) FROM outlog_consumers)`)
		time.Sleep(50 * time.Millisecond)

		f.appendPlaced("a")
		f.waitForCount(1, `outlog_parked`)

		ahead.Store(0)
		// The consumer checks the clock every five polls (clockCheckPolls), which is 1.5 s here.
		require.Eventually(t, func() bool { return f.effects("c") == "a1" }, 3*time.Second, 10*time.Millisecond)
	})
}
