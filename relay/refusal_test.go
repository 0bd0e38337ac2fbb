package relay_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/failpoint"
	"outlog/internal/dev/testkit"
	"outlog/relay"
)

// blockedMessage is expected both present and absent, so a changed message fails a test.
const blockedMessage = "relay is blocked"

// An event is too large for the real server. Only its aggregate waits, until the limit is raised.
func TestRefusedEventIsParked(t *testing.T) {
	f := newFixture(t)
	f.maxMessage = 64 << 10
	f.startBroker()
	log := &testkit.Lines{}
	opts := hourlyRetries
	opts.Logger = log.Logger()
	f.appendTo("a", "b")
	f.appendOversized("a")
	f.appendTo("a", "b", "c", "a")

	r := f.publishAll(f.broker.Publisher(), opts)

	require.Equal(t, []string{"a/1", "b/1", "b/2", "c/1"}, f.verifiedStream(f.broker.Publisher()))
	require.Equal(t, []string{"a/2 retrying 1", "a/3 blocked 0", "a/4 blocked 0"}, f.parkedEvents())
	require.Equal(t, 3, r.Status().Parked)
	require.EqualValues(t, 1, r.Status().Refused)
	require.EqualValues(t, 4, r.Status().Latency.Count, "the events published")
	require.Equal(t, 1, log.With("refused by the broker"))
	require.Zero(t, log.With(blockedMessage), "a refusal is no outage")

	// The events stay parked across a restart of the relay.
	f.exec(postponeRetries)
	f.appendTo("a", "c")
	require.Equal(t, 4, f.publishAll(f.broker.Publisher(), opts).Status().Parked)
	require.Equal(t, []string{"a/1", "b/1", "b/2", "c/1", "c/2"}, f.verifiedStream(f.broker.Publisher()))
	require.Equal(t, []string{"a/2 retrying 1", "a/3 blocked 0", "a/4 blocked 0", "a/5 blocked 0"}, f.parkedEvents())

	// With the default limit, the aggregate follows in order.
	f.stopBroker()
	f.maxMessage = 0
	f.startBroker()
	f.exec(`UPDATE outlog_parked SET next_attempt_at = 0 WHERE state = 'retrying'`)
	_, stop := f.startRelay(f.broker.Publisher(), opts)
	f.waitForValue(0, countParked)
	stop()
	require.Equal(t, []string{"a/1", "b/1", "b/2", "c/1", "c/2", "a/2", "a/3", "a/4", "a/5"},
		f.verifiedStream(f.broker.Publisher()))
	require.Equal(t, []string{"failed 1"}, f.queryStrings(`SELECT outcome || ' ' || attempt FROM outlog_attempts`))
}

func TestSecondRunPublishesParkedEvents(t *testing.T) {
	f := newFixture(t)
	publisher := &faultyPublisher{Publisher: &fakeStream{}, fault: refuseAsTooLarge}
	f.appendTo("a")
	r := f.publishAll(publisher, hourlyRetries)
	publisher.setFault(nil)
	f.exec(makeParkedDue)

	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- r.Run(ctx) }()
	f.waitForValue(0, countParked)
	cancel()
	require.NoError(t, testkit.Receive(t, done))

	require.Equal(t, []string{"a/1"}, f.verifiedStream(publisher))
}

// The broker refuses more events than a window holds.
func TestManyPoisonEvents(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.maxMessage = 64 << 10
	f.startBroker()
	pairs := testkit.Sized(25, 100)
	for i := range pairs {
		f.appendOversized(fmt.Sprint("poison", i))
		f.appendTo("good")
	}
	opts := fastRetries
	opts.WindowRows, opts.MaxAttempts = 10, 3

	_, stop := f.startRelay(f.broker.Publisher(), opts)
	f.waitForValue(pairs, countPublished)
	f.waitForValue(pairs, `SELECT count(*) FROM outlog_parked WHERE state = 'dead' AND attempts = 3`)
	stop()

	require.Len(t, f.verifiedStream(f.broker.Publisher()), pairs)
	require.Equal(t, opts.MaxAttempts*pairs, f.queryInt(`SELECT count(*) FROM outlog_attempts`))
	require.Equal(t, 1, f.queryInt(`SELECT count(DISTINCT error) FROM outlog_attempts`))
}

// A dead event blocks only its own aggregate, and a redrive publishes that aggregate in order.
func TestDeadThenRedriven(t *testing.T) {
	t.Parallel()
	f := newFixtureWithBroker(t)
	log := &testkit.Lines{}
	opts := fastRetries
	opts.MaxAttempts, opts.Logger = 3, log.Logger()
	publisher := &faultyPublisher{Publisher: f.broker.Publisher(), fault: onlyForEvent("a", 2, refuseAsTooLarge)}
	f.appendTo("a", "a", "b", "a")

	r, stop := f.startRelay(publisher, opts)
	f.waitForValue(1, countDead)
	f.appendTo("b")
	const laterEvents = 100
	for range laterEvents {
		f.appendTo("a")
	}
	f.waitForValue(0, countPending)

	require.Equal(t, "a/2 dead 3", f.parkedEvents()[0])
	require.Len(t, f.parkedEvents(), 2+laterEvents, "a/2, a/3 and the later events")
	require.EqualValues(t, opts.MaxAttempts, r.Status().Refused)
	require.Equal(t, opts.MaxAttempts-1, log.With("refused by the broker"))
	require.Equal(t, 1, log.With("is dead"))

	publisher.setFault(nil)
	publishesBefore := publisher.publishCount()
	f.exec(redriveAll)
	f.waitForValue(0, countParked)
	stop()

	require.LessOrEqual(t, publisher.publishCount(), publishesBefore+5, "blocked events are published in windows")
	got := f.verifiedStream(f.broker.Publisher())
	require.Equal(t, []string{"a/1", "b/1", "b/2", "a/2", "a/3", "a/4"}, got[:6])
	require.Len(t, got, f.appended)
	require.Equal(t, opts.MaxAttempts, f.queryInt(`SELECT count(*) FROM outlog_attempts`))
}

func TestSkipContinuesAnAggregateAfterItsDeadEvent(t *testing.T) {
	f := newFixtureWithBroker(t)
	opts := fastRetries
	opts.MaxAttempts, opts.OnDead = 2, relay.Skip
	publisher := &faultyPublisher{Publisher: f.broker.Publisher(), fault: onlyForEvent("a", 1, refuseAsTooLarge)}
	f.appendTo("a", "a", "b", "a")

	_, stop := f.startRelay(publisher, opts)
	f.waitForValue(3, countPublished)
	f.appendTo("a")
	f.waitForValue(4, countPublished)
	stop()

	require.Equal(t, []string{"a/2", "a/3", "a/4", "b/1"}, sorted(f.verifiedStream(f.broker.Publisher())))
	require.Equal(t, []string{"a/1 dead 2"}, f.parkedEvents())
}

// A discarded event is never published, not even to a rebuilt stream.
func TestDiscarded(t *testing.T) {
	f := newFixtureWithBroker(t)
	opts := fastRetries
	opts.MaxAttempts = 1
	publisher := &faultyPublisher{Publisher: f.broker.Publisher(), fault: onlyForEvent("a", 2, refuseAsTooLarge)}
	f.appendTo("a", "a", "b", "a")
	_, stop := f.startRelay(publisher, opts)
	f.waitForValue(1, countDead)

	f.exec(`INSERT INTO outlog_discards (consumer, event_id, position, kind, at)
		SELECT consumer, event_id, position, 'discarded', 0 FROM outlog_parked WHERE state = 'dead'`)
	f.exec(`DELETE FROM outlog_parked WHERE state = 'dead'`)
	f.waitForValue(3, countPublished)
	stop()

	require.Equal(t, []string{"a/1", "b/1", "a/3"}, f.verifiedStream(f.broker.Publisher()))
	require.Equal(t, []string{"2"}, f.queryStrings(`SELECT position FROM outbox_status WHERE state = 'skipped'`))

	require.NoError(t, f.broker.Publisher().Recreate(t.Context(), 1))
	f.publishAll(f.broker.Publisher(), opts)
	require.Equal(t, []string{"a/1", "a/3", "b/1"}, sorted(f.verifiedStream(f.broker.Publisher())))
}

// A long outage uses no attempts, and is logged once when it begins and once when it ends.
func TestOutageCountsNoAttempt(t *testing.T) {
	if testing.Short() {
		t.Skip("much work of one goroutine")
	}
	for name, tc := range map[string]struct {
		beginOutage  func(*fakeStream, *faultyPublisher)
		wantLogOrder bool // across aggregates too
	}{
		"no response": {
			beginOutage:  func(stream *fakeStream, _ *faultyPublisher) { stream.setDown(errTimeout) },
			wantLogOrder: true,
		},
		"no response to publishes": {
			beginOutage: func(_ *fakeStream, publisher *faultyPublisher) { publisher.setFault(timeOut) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			synctest.Test(t, func(t *testing.T) {
				stream, log := &fakeStream{}, &testkit.Lines{}
				publisher := &faultyPublisher{Publisher: stream}
				r, err := relay.New(f.db, f.log, publisher, relay.Options{Logger: log.Logger()})
				require.NoError(t, err)
				ctx, cancel := context.WithCancel(context.Background())
				done := make(chan error, 1)
				go func() { done <- r.Run(ctx) }()

				f.appendTo("a", "b")
				time.Sleep(2 * time.Second)
				require.Equal(t, 2, stream.messageCount())

				tc.beginOutage(stream, publisher)
				minutes := testkit.Sized(10, 60)
				for range minutes {
					f.appendTo("a", "b", "a", "c")
					time.Sleep(time.Minute)
				}
				require.Equal(t, 2, stream.messageCount())
				require.NotZero(t, r.Status().OutageSince)

				stream.setDown(nil)
				publisher.setFault(nil)
				time.Sleep(10 * time.Minute)
				cancel()
				require.NoError(t, testkit.Receive(t, done))

				require.Len(t, f.verifiedStream(stream), f.appended)
				require.Empty(t, f.queryStrings(`SELECT * FROM outlog_attempts`))
				require.Empty(t, f.parkedEvents())
				require.Zero(t, r.Status().OutageSince)
				require.Equal(t, 1, log.With(blockedMessage))
				require.Equal(t, 1, log.With("relay resumed"))
				require.Equal(t, 1, log.With(testkit.Sized("held_up_for=10m", "held_up_for=1h0m")))
				if tc.wantLogOrder {
					require.Equal(t, f.queryStrings(`SELECT event_id FROM outbox ORDER BY position`),
						f.queryStrings(`SELECT event_id FROM outbox_status ORDER BY stream_seq`))
				}
			})
		})
	}
}

func TestRefusalDoesNotEndAnOutage(t *testing.T) {
	f := newFixtureWithBroker(t)
	log := &testkit.Lines{}
	opts := fastRetries
	opts.MaxAttempts, opts.Logger = 1000, log.Logger()
	publisher := &faultyPublisher{Publisher: f.broker.Publisher(), fault: func(m *relay.Message) error {
		if m.Record.AggregateID == "a" {
			return refuseAsTooLarge(m)
		}
		return errTimeout
	}}
	f.appendTo("a", "b")

	r, stop := f.startRelay(publisher, opts)
	waitUntil(t, func() bool { return r.Status().Refused > 5 })
	publisher.setFault(nil)
	f.waitForValue(2, countPublished)
	stop()

	require.Equal(t, 1, log.With(blockedMessage))
	require.Equal(t, 1, log.With("relay resumed"))
}

// The broker never responds to one event. That counts as an outage, until other events are stored
// right before and after it.
func TestStuckEvent(t *testing.T) {
	f := newFixtureWithBroker(t)
	opts := fastRetries
	opts.MaxAttempts = 3
	publisher := &faultyPublisher{Publisher: f.broker.Publisher(), fault: onlyForEvent("a", 1, timeOut)}
	f.appendTo("a", "a")

	r, stop := f.startRelay(publisher, opts)
	waitUntil(t, func() bool { return publisher.publishCount() > 20 })
	require.Empty(t, f.parkedEvents(), "nothing else to send: nothing is proved")
	require.NotZero(t, r.Status().OutageSince)

	otherEvents := 0
	require.Eventually(t, func() bool {
		f.appendTo("b")
		otherEvents++
		return f.parkedEvents() != nil && f.parkedEvents()[0] == "a/1 dead 3"
	}, testkit.Limit, time.Millisecond)
	f.waitForValue(otherEvents, countPublished)
	require.Zero(t, r.Status().OutageSince)
	require.Equal(t, []string{"a/1 dead 3", "a/2 blocked 0"}, f.parkedEvents())

	publisher.setFault(nil)
	f.exec(redriveAll)
	f.waitForValue(0, countParked)
	stop()

	got := f.verifiedStream(f.broker.Publisher())
	require.Equal(t, []string{"a/1", "a/2"}, got[len(got)-2:])
}

// The relay fails after each acknowledgement, before it records anything. All progress therefore
// comes from reconciliation.
func TestCrashAfterEveryPublish(t *testing.T) {
	f := newFixtureWithBroker(t)
	opts := fastRetries
	opts.WindowRows = 3
	opts.Engine.Failpoint = failpoint.At(failpoint.RelayAfterPublish, 0, failpoint.Fail(errors.New("crash")))
	publisher := &faultyPublisher{Publisher: f.broker.Publisher(), fault: onlyForEvent("a", 2, refuseAsTooLarge)}
	f.appendTo("a", "a", "b", "a", "c", "b", "a")
	opts.MaxAttempts = 1
	_, stop := f.startRelay(publisher, opts)
	waitUntil(t, func() bool { return publisher.publishCount() > 3 })
	stop()

	// The failpoint hides refusals too, so park it by hand.
	f.exec(`INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, parked_at)
		SELECT 'relay', event_id, position, aggregate_type, aggregate_id, 'dead', 0 FROM outbox WHERE position = 2`)
	r, stop := f.startRelay(publisher, opts)
	waitUntil(t, func() bool { return r.Status().Position == int64(f.appended) })
	require.Equal(t, []string{"a/2 dead 0", "a/3 blocked 0", "a/4 blocked 0"}, f.parkedEvents())

	publisher.setFault(nil)
	f.exec(redriveAll)
	f.waitForValue(0, countParked)
	stop()

	require.Equal(t, []string{"a/1", "b/1", "c/1", "b/2", "a/2", "a/3", "a/4"}, f.verifiedStream(f.broker.Publisher()))
	require.LessOrEqual(t, r.Status().StreamSeq, uint64(f.appended), "the stream was never rebuilt")
}

// A stream has events that were published late, and others are still parked. It is truncated to
// every possible length, or deleted.
func TestStreamLosesTailWithParkedEvents(t *testing.T) {
	t.Parallel()
	const streamDeleted, streamLength, parkedEvents = -1, 9, 2

	for keep := streamDeleted; keep <= streamLength; keep++ {
		t.Run(fmt.Sprint("keep ", keep), func(t *testing.T) {
			f := newFixture(t)
			stream := &fakeStream{}
			publisher := &faultyPublisher{Publisher: stream}
			publisher.setFault(func(m *relay.Message) error {
				if e := onlyForEvent("a", 1, refuseAsTooLarge)(m); e != nil {
					return e
				}
				return onlyForEvent("b", 1, refuseAsTooLarge)(m)
			})
			f.appendTo("a", "b", "c", "a", "c", "a", "b", "c", "c")
			opts := hourlyRetries
			f.publishAll(publisher, opts)

			// Aggregate a is published late, and b stays parked.
			publisher.setFault(onlyForEvent("b", 1, refuseAsTooLarge))
			f.exec(`UPDATE outlog_parked SET next_attempt_at = 0 WHERE aggregate_id = 'a' AND state = 'retrying'`)
			_, stop := f.startRelay(publisher, opts)
			f.waitForValue(parkedEvents, countParked)
			f.appendTo("c", "a")
			f.waitForValue(0, countPending)
			stop()
			f.exec(postponeRetries)
			require.Equal(t, []string{"c/1", "c/2", "c/3", "c/4", "a/1", "a/2", "a/3", "c/5", "a/4"},
				f.verifiedStream(publisher))

			if keep == streamDeleted {
				stream.remove()
			} else {
				stream.truncate(keep)
			}
			r, stop := f.startRelay(publisher, opts)
			f.appendTo("c")
			f.waitForValue(f.appended-parkedEvents, countPublished)
			stop()

			require.Len(t, f.verifiedStream(publisher), f.appended-parkedEvents)
			wasRebuilt := r.Status().StreamSeq > 10_000 // A rebuilt stream skips 10,000 sequences (rebuildSeqGap).
			require.Equal(t, keep < 1, wasRebuilt, "only a stream that has lost everything is rebuilt")
			require.Equal(t, []string{"b/1 retrying 1", "b/2 blocked 0"}, f.parkedEvents())

			// Once more, with everything due before the cursor is back where it was.
			stream.truncate(keep / 2)
			publisher.setFault(nil)
			f.exec(`UPDATE outlog_parked SET next_attempt_at = 0`)
			opts.WindowRows = 1
			_, stop = f.startRelay(publisher, opts)
			f.appendTo("c")
			f.waitForValue(f.appended, countPublished)
			stop()

			require.Len(t, f.verifiedStream(publisher), f.appended)
		})
	}
}

// TestRandomFaults runs a relay through refusals, time-outs that stored and that
// did not, lost tails, lost streams, failed writes and restarts, then clears all
// faults: each event is on the stream once, in order of its aggregate.
// Each subtest is named after its seed.
func TestRandomFaults(t *testing.T) {
	t.Parallel()
	histories := testkit.Sized(5, 40)
	if testing.Short() {
		histories = 10
	}
	first := testkit.Seed(t)
	for seed := first; seed < first+uint64(histories); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { runRandomFaults(t, seed) })
	}
}

func runRandomFaults(t *testing.T, seed uint64) {
	const aggregates, maxFaultyVersion = 6, 12
	f := newFixture(t)
	random := rand.New(rand.NewPCG(seed, 0))      // for the test's goroutine
	relayRandom := rand.New(rand.NewPCG(seed, 1)) // for the relay's goroutine
	randomAggregate := func() string { return string('a' + rune(random.IntN(aggregates))) }
	stream := &fakeStream{}
	publisher := &faultyPublisher{Publisher: &lossyStream{fakeStream: stream, random: relayRandom}}
	opts := fastRetries
	opts.MaxAttempts, opts.WindowRows = 3, 1+random.IntN(12)
	opts.Engine.Failpoint = func(point string) error {
		if point != failpoint.RelayAfterPublish {
			return nil
		}
		if relayRandom.IntN(10) == 0 {
			return errors.New("crash")
		}
		return nil
	}
	faults := []func(*relay.Message) error{refuseAsTooLarge, timeOut, refuseAsTooLarge, func(*relay.Message) error {
		return relay.ErrConflict
	}}

	for range 3 + random.IntN(4) {
		faultByEvent := map[string]func(*relay.Message) error{}
		for range random.IntN(4) {
			event := fmt.Sprintf("%s/%d", randomAggregate(), 1+random.IntN(maxFaultyVersion))
			faultByEvent[event] = faults[random.IntN(len(faults))]
		}
		publisher.setFault(func(m *relay.Message) error {
			if fault := faultByEvent[fmt.Sprintf("%s/%d", m.Record.AggregateID, m.Record.AggregateVersion)]; fault != nil {
				return fault(m)
			}
			return nil
		})

		_, stop := f.startRelay(publisher, opts)
		for range 1 + random.IntN(8) {
			for range 1 + random.IntN(6) {
				f.appendTo(randomAggregate())
			}
			// The relay makes some progress. No assertion depends on how much.
			time.Sleep(time.Duration(random.IntN(2000)) * time.Microsecond)
		}
		stop()

		switch random.IntN(4) {
		case 0:
			stream.truncate(random.IntN(len(stream.msgs) + 1))
		case 1:
			stream.exists, stream.msgs = random.IntN(2) == 0, nil
		}
	}

	publisher.setFault(nil)
	opts.Engine.Failpoint = nil
	opts.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
	_, stop := f.startRelay(stream, opts)
	f.exec(redriveAll)
	f.appendTo("z") // published after it has looked at the stream
	f.waitForValue(f.appended, countPublished)
	f.waitForValue(0, countParked)
	stop()

	require.Len(t, f.verifiedStream(stream), f.appended)
}

// lossyStream sometimes stores a window, or a part of it, and still reports a timeout.
type lossyStream struct {
	*fakeStream
	random *rand.Rand
}

func (l *lossyStream) Append(ctx context.Context, base uint64, msgs []relay.Message) (int, error) {
	if l.random.IntN(6) != 0 {
		return l.fakeStream.Append(ctx, base, msgs)
	}
	_, err := l.fakeStream.Append(ctx, base, msgs[:l.random.IntN(len(msgs)+1)])
	return 0, cmp.Or(err, errTimeout)
}

// A relay that another owner has replaced must not record a refusal.
func TestFencedOwnerParksNothing(t *testing.T) {
	f := newFixtureWithBroker(t)
	f.appendTo("a", "b")
	r, err := relay.New(f.db, f.log, &faultyPublisher{Publisher: f.broker.Publisher(), fault: func(m *relay.Message) error {
		f.exec(changeOwner)
		return refuseAsTooLarge(m)
	}}, fastRetries)
	require.NoError(t, err)

	require.ErrorIs(t, r.Run(testkit.Limited(t)), relay.ErrFenced)

	require.Empty(t, f.parkedEvents())
	require.Empty(t, f.queryStrings(`SELECT * FROM outlog_attempts`))
}
