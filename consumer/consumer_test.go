package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/store"
)

func TestAppliesInOrderWithoutStream(t *testing.T) {
	f := newFixture(t)
	last := f.appendPlaced("a", "b", "a", "a", "b")

	c, _ := f.run(unavailableSource{}, recordingOptions("c"))
	require.NoError(t, f.waitApplied(c, last))
	require.Equal(t, "a1 b1 a2 a3 b2", f.effects("c"))

	last = f.appendPlaced("b") // while the consumer runs
	require.NoError(t, f.waitApplied(c, last))
	require.Equal(t, "a1 b1 a2 a3 b2 b3", f.effects("c"))
}

// TestDeliveryWakesAConsumer: it reads the log to its end long before Poll has passed, and
// acks what it has applied.
func TestDeliveryWakesAConsumer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.appendPlaced("a", "b", "c")
		src := newFakeSource()
		opts := recordingOptions("c")
		opts.Start = consumer.At(0)
		opts.Poll = time.Minute
		c, _ := f.run(src, opts)
		require.NoError(t, f.waitApplied(c, 3), "the first poll goes to the end of the log")
		synctest.Wait() // the first poll is over

		last := f.appendPlaced("d", "e")
		began := time.Now()
		send(t, src.deliveries, []consumer.Delivery{src.delivery(f, 1, 4)})
		require.NoError(t, f.waitApplied(c, last))
		require.Zero(t, time.Since(began))
		synctest.Wait()
		require.Equal(t, int64(1), src.acked.Load())

		send(t, src.deliveries, []consumer.Delivery{src.delivery(f, 2, 5)})
		synctest.Wait()
		require.Equal(t, int64(2), src.acked.Load(), "the delivery of an event that is already applied is acknowledged too")
	})
}

// TestStaleDeliveriesDoNotDelayThePoll: repeated deliveries of applied or foreign events do not
// delay the consumer's next read of the log.
func TestStaleDeliveriesDoNotDelayThePoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.appendPlaced("a")
		src := newFakeSource()
		c, _ := f.run(src, withPoll(recordingOptions("c"), time.Second))
		require.NoError(t, f.waitApplied(c, 1))
		synctest.Wait()

		last := f.appendPlaced("b")
		foreign := src.forgedDelivery(f, 1, 0, "")
		foreign.LogID = ""
		for range 10 {
			send(t, src.deliveries, []consumer.Delivery{foreign, src.delivery(f, 2, 1)})
			time.Sleep(300 * time.Millisecond)
		}

		require.GreaterOrEqual(t, c.Status().Position, last)
	})
}

func TestRedeliveryIsNotASecondEffect(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a", "b")
	src := newFakeSource()
	c, stop := f.run(src, recordingOptions("c"))

	for range 3 {
		send(t, src.deliveries, []consumer.Delivery{src.delivery(f, 1, 1), src.delivery(f, 1, 1), src.delivery(f, 2, 2)})
	}
	require.NoError(t, f.waitApplied(c, 2))
	stop()

	// The same with the cursor lost, as after a reset that kept the inbox.
	f.exec(`UPDATE outlog_consumers SET position = 0`)
	c, stop = f.run(newFakeSource(), recordingOptions("c"))
	require.NoError(t, f.waitApplied(c, 2))
	stop()

	require.Equal(t, "a1 b1", f.effects("c"))
	require.Zero(t, c.Status().Strays)
}

// TestStraysAreNeverApplied delivers what the log does not hold: a foreign
// message, another log's, a wrong ULID at a true position, a position above
// the log's head.
func TestStraysAreNeverApplied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		src := newFakeSource()
		opts := recordingOptions("c")
		opts.Poll = time.Minute
		f.appendPlaced("z")
		c, stop := f.run(src, opts)
		require.NoError(t, f.waitApplied(c, 1))
		synctest.Wait() // the first poll is over

		f.appendPlaced("a")
		unknownID := strings.Repeat("0", 26)
		foreign := src.forgedDelivery(f, 1, 0, "")
		foreign.LogID = ""
		ofOtherLog := src.forgedDelivery(f, 2, 50, unknownID)
		ofOtherLog.LogID = "0123456789abcdef"

		send(t, src.deliveries, []consumer.Delivery{
			foreign,
			ofOtherLog,
			src.forgedDelivery(f, 3, 2, unknownID),
			src.forgedDelivery(f, 4, 99, unknownID),
		})
		require.NoError(t, f.waitApplied(c, 2))
		require.Eventually(t, func() bool { return src.acked.Load() == 4 }, time.Minute, time.Millisecond)
		require.Equal(t, int64(4), c.Status().Strays)
		require.Equal(t, "z1 a1", f.effects("c"))

		last := f.appendPlaced("b") // an event that later gets the stray's position is not affected
		send(t, src.deliveries, []consumer.Delivery{src.delivery(f, 5, last)})
		require.NoError(t, f.waitApplied(c, last))
		stop()
		require.Equal(t, "z1 a1 b1", f.effects("c"))
	})
}

// TestParkedAggregateWaitsInOrder: while a's first event fails, a's later events
// wait for it, and other aggregates do not.
func TestParkedAggregateWaitsInOrder(t *testing.T) {
	for name, fail := range map[string]func() error{
		"error": func() error { return errors.New("not yet") },
		"panic": func() error { panic("not yet") },
		"goexit": func() error {
			runtime.Goexit()
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.appendPlaced("a", "b", "a", "b", "a")
			var repaired atomic.Bool
			opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
				if e.AggregateID == "a" && e.AggregateVersion == 1 && !repaired.Load() {
					return fail()
				}
				return nil
			}))
			opts.MaxAttempts = 1000

			c, _ := f.run(unavailableSource{}, opts)
			require.NoError(t, f.waitApplied(c, 4))
			require.ErrorIs(t, f.waitApplied(c, 5), consumer.ErrParked)
			require.Equal(t, "b1 b2", f.effects("c"), "a failed handler leaves no effect")
			f.waitForCount(0, `outlog_inbox WHERE position IN (1, 3, 5)`)
			f.waitForValue("1:retrying 3:blocked 5:blocked",
				`SELECT group_concat(position || ':' || state, ' ' ORDER BY position) FROM outlog_parked`)
			f.waitForValue("1",
				`SELECT attempts >= 3 AND last_error LIKE '%not yet%' OR last_error LIKE '%Goexit%' FROM outlog_parked WHERE position = 1`)

			last := f.appendPlaced("a", "b")
			require.NoError(t, f.waitApplied(c, last))

			repaired.Store(true)
			f.waitForCount(0, `outlog_parked`)
			require.Equal(t, "b1 b2 b3 a1 a2 a3 a4", f.effects("c"))
		})
	}
}

// TestImmediateRetriesDoNotBlockNewEvents: an event that is due again as soon as it has failed
// does not keep the consumer from seeing new ones.
func TestImmediateRetriesDoNotBlockNewEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		src := newFakeSource()
		opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
			if e.AggregateID == "a" {
				time.Sleep(100 * time.Millisecond) // all attempts take longer than wait does
				return consumer.RetryAfter(0, errors.New("not yet"))
			}
			return nil
		}))
		opts.MaxAttempts = 1000
		opts.Poll = time.Minute
		c, _ := f.run(src, opts)
		synctest.Wait() // the first poll is over

		f.appendPlaced("a", "b")
		send(t, src.deliveries, []consumer.Delivery{src.delivery(f, 1, 1)})
		time.Sleep(time.Second)
		send(t, src.deliveries, []consumer.Delivery{src.delivery(f, 2, 2)})
		require.NoError(t, f.waitApplied(c, 2))
	})
}

// TestDeadLetter: after the last attempt the event is dead and blocks its
// aggregate only.
func TestDeadLetter(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a", "b", "a")
	calls := 0
	opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
		if e.AggregateID == "a" {
			calls++
			require.Equal(t, calls, e.Attempt)
			return fmt.Errorf("attempt %d", e.Attempt)
		}
		return nil
	}))
	opts.MaxAttempts = 3

	c, stop := f.run(unavailableSource{}, opts)
	f.waitForValue("1:dead 3:blocked",
		`SELECT group_concat(position || ':' || state, ' ' ORDER BY position) FROM outlog_parked`)
	require.EqualValues(t, 3, f.queryInt(`SELECT attempts FROM outlog_parked WHERE position = 1`))
	f.waitForValue("attempt 3", `SELECT last_error FROM outlog_parked WHERE position = 1`)
	require.EqualValues(t, 0, f.queryInt(`SELECT attempts FROM outlog_parked WHERE position = 3`))
	f.waitForValue("waits for an earlier event of its aggregate",
		`SELECT last_error FROM outlog_parked WHERE position = 3`)

	last := f.appendPlaced("b")
	require.NoError(t, f.waitApplied(c, last))
	stop()

	require.Equal(t, opts.MaxAttempts, calls)
	require.Equal(t, "b1 b2", f.effects("c"))
}

// Failing events that fill many batches do not block a good one, and each is handled once per attempt.
func TestManyFailingEventsDoNotBlockAGoodOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		const poisonEvents = 100
		f.appendPlaced(numberedIDs("bad", poisonEvents)...)
		last := f.appendPlaced("good")
		var calls atomic.Int64
		opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
			if strings.HasPrefix(e.AggregateID, "bad") {
				calls.Add(1)
				return consumer.RetryAfter(time.Hour, errors.New("poison"))
			}
			return nil
		}))
		opts.BatchRows = 8

		c, stop := f.run(unavailableSource{}, opts)
		time.Sleep(80 * time.Second) // after 20 failures, probes are up to a second apart
		require.NoError(t, f.waitApplied(c, last))
		stop()

		require.Equal(t, "good1", f.effects("c"))
		require.Equal(t, int64(poisonEvents), calls.Load())
		f.waitForCount(poisonEvents, `outlog_parked WHERE state = 'retrying' AND attempts = 1`)
	})
}

// A handler that returns a wrapped store.ErrUnavailable uses no attempt, and its event is not parked.
func TestDatabaseErrorUsesNoAttempt(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a")
	var full atomic.Bool
	full.Store(true)
	var calls atomic.Int64
	c, _ := f.run(unavailableSource{}, applyOptions("c", recordThen("c", func(e placedEvent) error {
		calls.Add(1)
		require.Equal(t, 1, e.Attempt)
		if full.Load() {
			return fmt.Errorf("reserve stock: %w", store.ErrUnavailable)
		}
		return nil
	})))

	require.Eventually(t, func() bool {
		return calls.Load() >= 5 && !c.Status().TroubleSince.IsZero()
	}, testkit.Limit, time.Millisecond)
	f.waitForCount(0, `outlog_parked`)

	full.Store(false)
	require.NoError(t, f.waitApplied(c, 1))
	require.Eventually(t, func() bool { return c.Status().TroubleSince.IsZero() }, testkit.Limit, time.Millisecond)
	require.Equal(t, "a1", f.effects("c"))
}

// TestHandlerThatBreaksTheTransaction kills the whole transaction from inside,
// openly and hiding it; its event is parked, the others are applied.
func TestHandlerThatBreaksTheTransaction(t *testing.T) {
	for name, hide := range map[string]bool{"returns the error": false, "hides it": true} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.appendPlaced("good", "bad", "fair")
			c, stop := f.run(unavailableSource{},
				applyOptions("c", func(ctx context.Context, tx *store.Tx, e placedEvent) error {
					if err := recordEffect(ctx, tx, "c", e); err != nil || e.AggregateID != "bad" {
						return err
					}
					_, err := tx.ExecContext(ctx, `INSERT OR ROLLBACK INTO effects (n) VALUES (1), (1)`)
					if hide {
						return nil
					}
					return err
				}))

			require.NoError(t, f.waitApplied(c, 3))
			stop()

			require.Equal(t, "good1 fair1", f.effects("c"))
			f.waitForValue("2", `SELECT group_concat(position) FROM outlog_parked`)
		})
	}
}

// TestTwoInstancesApplyOnce runs two instances of one consumer on one log.
func TestTwoInstancesApplyOnce(t *testing.T) {
	f := newFixture(t)
	opts := recordingOptions("c")
	opts.BatchRows = 3
	c1, stop1 := f.run(unavailableSource{}, opts)
	c2, stop2 := f.run(unavailableSource{}, opts)

	const rounds, events = 50, 50 * 3
	var last int64
	for range rounds {
		last = f.appendPlaced("a", "b", "c")
	}
	require.NoError(t, f.waitApplied(c1, last))
	require.NoError(t, f.waitApplied(c2, last))
	stop1()
	stop2()

	f.waitForCount(events, `effects`)
	require.EqualValues(t, events, f.queryInt(`SELECT count(DISTINCT event_id) FROM effects`))
}

// TestTwoConsumersEachGetAll: dedup is per consumer.
func TestTwoConsumersEachGetAll(t *testing.T) {
	f := newFixture(t)
	last := f.appendPlaced("a", "b")

	c1, stop1 := f.run(unavailableSource{}, recordingOptions("c1"))
	c2, stop2 := f.run(unavailableSource{}, recordingOptions("c2"))
	require.NoError(t, f.waitApplied(c1, last))
	require.NoError(t, f.waitApplied(c2, last))
	stop1()
	stop2()

	require.Equal(t, "a1 b1", f.effects("c1"))
	require.Equal(t, "a1 b1", f.effects("c2"))
}

// TestCorruptRowIsParked: another program wrote headers that are not JSON; other events continue.
func TestCorruptRowIsParked(t *testing.T) {
	f := newFixture(t)
	const insert = `INSERT INTO outbox
		(event_id, aggregate_type, aggregate_id, aggregate_version, previous_position, type, payload, headers, created_at)
		VALUES (?, 'order', ?, 1, 0, 'Placed', ?, ?, 0)`
	f.exec(insert, "01JZZZZZZZZZZZZZZZZZZZZZZ1", "bad headers", []byte(`"x"`), `{broken`)
	f.exec(insert, "01JZZZZZZZZZZZZZZZZZZZZZZ2", "bad payload", []byte(`no`), `{}`)
	f.exec(insert, "01JZZZZZZZZZZZZZZZZZZZZZZ3", "good", []byte(`"x"`), `{}`)

	c, stop := f.run(unavailableSource{}, recordingOptions("c"))
	require.NoError(t, f.waitApplied(c, 3))
	stop()

	require.Equal(t, "good1", f.effects("c"))
	f.waitForCount(2, `outlog_parked WHERE last_error LIKE '%headers of event%' OR last_error LIKE '%decode payload%'`)
}

func TestTypesWithoutARouteAreSkipped(t *testing.T) {
	f := newFixture(t)
	f.exec(`INSERT INTO outbox_append (aggregate_type, aggregate_id, type, payload)
		VALUES ('order', 'a', 'Unknown', '"x"')`)

	c, _ := f.run(unavailableSource{}, recordingOptions("c"))
	require.NoError(t, f.waitApplied(c, 1))

	f.waitForCount(0, `outlog_inbox`)
	require.Zero(t, f.count(`outlog_parked`))
}

func TestStart(t *testing.T) {
	for _, tc := range []struct {
		name        string
		start       consumer.Start
		wantEffects string
	}{
		{name: "at the beginning", start: consumer.Beginning, wantEffects: "a1 b1 c1"},
		{name: "now", start: consumer.Now, wantEffects: ""},
		{name: "after a position", start: consumer.At(2), wantEffects: "c1"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := newFixture(t)
			last := f.appendPlaced("a", "b", "c")
			opts := recordingOptions("c")
			opts.Start = tc.start

			c, stop := f.run(unavailableSource{}, opts)
			require.NoError(t, f.waitApplied(c, last))
			stop()

			require.Equal(t, tc.wantEffects, f.effects("c"))
		})
	}
}

func TestStartOutsideTheLogIsRefused(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a", "b", "c")
	f.exec(`UPDATE outlog_meta SET pruned_through = 2`)
	f.exec(`DELETE FROM outbox WHERE position <= 2`)

	for _, tc := range []struct {
		name    string
		start   consumer.Start
		wantErr error
	}{
		{name: "pruned", start: consumer.At(1), wantErr: consumer.ErrPruned},
		{name: "future", start: consumer.At(9), wantErr: consumer.ErrInvalidOption},
	} {
		t.Run(tc.name, func(t *testing.T) {
			opts := recordingOptions(tc.name)
			opts.Start = tc.start
			c, err := consumer.New(f.db, f.log, unavailableSource{}, opts)
			require.NoError(t, err)

			require.ErrorIs(t, c.Run(testkit.Limited(t)), tc.wantErr)
		})
	}
}

func TestOptionsAreChecked(t *testing.T) {
	f := newFixture(t)
	for name, edit := range map[string]func(*consumer.Options){
		"no name":      func(opts *consumer.Options) { opts.Name = "" },
		"relay":        func(opts *consumer.Options) { opts.Name = "relay" },
		"odd name":     func(opts *consumer.Options) { opts.Name = "a\tb" },
		"no start":     func(opts *consumer.Options) { opts.Start = consumer.Start{} },
		"no routes":    func(opts *consumer.Options) { opts.Routes = nil },
		"two routes":   func(opts *consumer.Options) { opts.Routes = append(opts.Routes, opts.Routes[0]) },
		"batch":        func(opts *consumer.Options) { opts.BatchRows = 5000 },
		"new types":    func(opts *consumer.Options) { opts.NewTypes = 2 },
		"attempts":     func(opts *consumer.Options) { opts.MaxAttempts = -1 },
		"backoff":      func(opts *consumer.Options) { opts.BackoffMin, opts.BackoffMax = time.Minute, time.Second },
		"poll":         func(opts *consumer.Options) { opts.Poll = time.Hour },
		"batch time":   func(opts *consumer.Options) { opts.BatchTime = time.Hour },
		"bad position": func(opts *consumer.Options) { opts.Start = consumer.At(-1) },
	} {
		t.Run(name, func(t *testing.T) {
			opts := recordingOptions("c")
			edit(&opts)

			_, err := consumer.New(f.db, f.log, unavailableSource{}, opts)
			require.ErrorIs(t, err, consumer.ErrInvalidOption)
		})
	}

	t.Run("the default BackoffMax allows a long BackoffMin", func(t *testing.T) {
		opts := recordingOptions("c")
		opts.BackoffMin = time.Hour
		opts.BackoffMax = 0

		_, err := consumer.New(f.db, f.log, unavailableSource{}, opts)
		require.NoError(t, err)
	})
}

// TestPauseInTheDatabase: setting paused in the database stops the consumer at its
// next batch, and clearing it lets it continue.
func TestPauseInTheDatabase(t *testing.T) {
	f := newFixture(t)
	last := f.appendPlaced("a")
	c, _ := f.run(unavailableSource{}, recordingOptions("c"))
	require.NoError(t, f.waitApplied(c, last))

	f.exec(`UPDATE outlog_consumers SET paused = 1`)
	last = f.appendPlaced("b")
	require.Eventually(t, func() bool { return c.Status().Paused }, testkit.Limit, time.Millisecond)
	require.Equal(t, "a1", f.effects("c"))

	f.exec(`UPDATE outlog_consumers SET paused = 0`)
	require.NoError(t, f.waitApplied(c, last))
	require.Equal(t, "a1 b1", f.effects("c"))
}

// TestStopCountsNoAttempt stops the consumer while a handler is at work: the
// handler is not cancelled, and what it did counts.
func TestStopCountsNoAttempt(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a", "b")
	entered, release := make(chan struct{}), make(chan struct{})
	_, stop := f.run(unavailableSource{}, applyOptions("c", func(ctx context.Context, tx *store.Tx, e placedEvent) error {
		if e.AggregateID == "a" {
			close(entered)
			<-release
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		return recordEffect(ctx, tx, "c", e)
	}))
	testkit.Receive(t, entered)

	stopped := make(chan struct{})
	go func() {
		stop()
		close(stopped)
	}()
	close(release)
	testkit.Receive(t, stopped)

	require.Contains(t, []string{"a1", "a1 b1"}, f.effects("c"))
	f.waitForCount(0, `outlog_parked`)
}

// TestSlowHandlerIsLogged: a handler that keeps all writers waiting is named in
// the log with the time it took.
func TestSlowHandlerIsLogged(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a")
	var out testkit.Lines
	opts := applyOptions("c", recordThen("c", func(placedEvent) error {
		<-time.After(60 * time.Millisecond) // longer than the 50 ms of slowApplyTime
		return nil
	}))
	opts.Logger = slog.New(slog.NewTextHandler(&out, nil))

	c, stop := f.run(unavailableSource{}, opts)
	require.NoError(t, f.waitApplied(c, 1))
	stop()

	require.Contains(t, out.String(), `msg="slow handler blocked all writers" consumer=c type=Placed`)
}

// TestCheckFindsDisagreement damages the bookkeeping in every way that the
// check knows.
func TestCheckFindsDisagreement(t *testing.T) {
	const park = `INSERT INTO outlog_parked
		(consumer, event_id, position, aggregate_type, aggregate_id, state, parked_at) `

	for name, tc := range map[string]struct{ damage, want string }{
		"inbox row gone": {
			damage: `DELETE FROM outlog_inbox WHERE position = 2`,
			want:   "neither applied nor parked",
		},
		"cursor too far": {
			damage: `UPDATE outlog_consumers SET position = 4`,
			want:   "neither applied nor parked",
		},
		"cursor back":   {damage: `UPDATE outlog_consumers SET position = 1`, want: "not yet there"},
		"consumer gone": {damage: `DELETE FROM outlog_consumers`, want: "not yet there"},
		"applied and parked": {
			damage: park + `SELECT 'c', event_id, position, 'order', 'x', 'dead', 0 FROM outbox WHERE position = 1`,
			want:   "both applied and parked",
		},
		"applied, not in log": {
			damage: `UPDATE outlog_inbox SET event_id = '` + strings.Repeat("0", 26) + `' WHERE position = 3`,
			want:   "position 3",
		},
		"parked, not in log": {
			damage: park + `VALUES ('c', 'x', 1, 'order', 'x', 'dead', 0)`,
			want:   "parked although it is not in the log",
		},
		"inbox trimmed, row above it gone": {
			damage: `UPDATE outlog_consumers SET inbox_through = 1; DELETE FROM outlog_inbox WHERE position <= 2`,
			want:   "position 2 is neither applied nor parked",
		},
		"inbox trimmed too far": {
			damage: `UPDATE outlog_consumers SET inbox_through = 4`,
			want:   "the consumer is not yet there",
		},
		"inbox trimmed over a parked event": {
			damage: `UPDATE outlog_consumers SET inbox_through = 3; DELETE FROM outlog_inbox; ` +
				park + `SELECT 'c', event_id, position, 'order', aggregate_id, 'dead', 0 FROM outbox WHERE position = 2`,
			want: "parked although the inbox is pruned there",
		},
		"blocked by nothing": {
			damage: park + `SELECT 'c', event_id, position, 'order', aggregate_id, 'blocked', 0 FROM outbox
				WHERE position = 1; DELETE FROM outlog_inbox WHERE position = 1`,
			want: "is blocked by no event",
		},
		"overtaken": {
			damage: park + `SELECT 'c', event_id, position, 'order', aggregate_id, 'dead', 0 FROM outbox
				WHERE position = 1; DELETE FROM outlog_inbox WHERE position = 1`,
			want: "earlier event of its aggregate is parked",
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newUnverifiedFixture(t, store.Options{Path: emptyDB(t)})
			defer f.db.Close()
			f.appendPlaced("a", "b", "a")
			c, stop := f.run(unavailableSource{}, recordingOptions("c"))
			require.NoError(t, f.waitApplied(c, 3))
			stop()
			f.appendPlaced("d")

			f.exec(tc.damage)
			results, err := f.db.Verify(t.Context())
			require.NoError(t, err)

			last := results[len(results)-1]
			require.Equal(t, "consumers agree", last.Name)
			require.False(t, last.OK)
			require.Contains(t, last.Detail, tc.want)
		})
	}
}
