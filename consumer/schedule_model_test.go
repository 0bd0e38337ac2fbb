package consumer_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/parked"
)

// TestScheduleModel plays seeded random histories of a receiver that is healthy, down, refuses
// everything or throttles, next to events that it always refuses. It then checks the receiver's
// record of calls against the rules of scheduling.
func TestScheduleModel(t *testing.T) {
	seed := testkit.Seed(t)
	for history := range uint64(testkit.Sized(2, 6)) {
		t.Run(fmt.Sprint("history ", history), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { playSchedule(t, rand.New(rand.NewPCG(seed, history))) })
		})
	}
}

const askedDelay = 15 * time.Second

var (
	errDown = consumer.Outage(errRefused)
	errBusy = consumer.Throttled(errRefused, askedDelay)
)

func playSchedule(t *testing.T, random *rand.Rand) {
	f := newFixture(t)
	receiver := &fakeReceiver{}
	opts := receiverOptions(receiver)
	opts.Concurrency = 1 + random.IntN(8)
	opts.Rate = float64(20 * random.IntN(2))
	opts.BackoffMax = 20 * time.Second
	opts.DrainTimeout = time.Second
	randomLatency := func() time.Duration { return time.Duration(1+random.IntN(40)) * time.Millisecond }
	appended := map[string]int64{}
	add := func(names ...string) {
		for _, name := range names {
			appended[name]++
		}
		f.appendPlaced(names...)
	}
	receiver.respondTo("bad", randomLatency(), errRefused)
	_, stop := f.run(nil, opts)

	for step := range 8 {
		failure := []error{nil, nil, errRefused, errDown, errBusy}[random.IntN(5)]
		receiver.respondTo("bad", randomLatency(), errRefused)
		if failure != nil {
			receiver.respondTo(allAggregates, randomLatency(), failure)
		}

		var names []string
		for range random.IntN(50) {
			names = append(names, fmt.Sprint([]string{"bad", "good", "good"}[random.IntN(3)], random.IntN(30)))
		}
		add(names...)

		began := time.Now()
		time.Sleep(time.Duration(5+random.IntN(15)) * time.Second)
		if calls := len(receiver.callsSince(began.Add(3*time.Second), "good")); failure == errDown || failure == errBusy {
			require.LessOrEqual(t, calls, 20+2*opts.Concurrency,
				"step %d: a receiver that is down or busy is only probed", step)
		}
		if failure == nil {
			probe := fmt.Sprint("prompt", step)
			add(probe)
			for waited := 0; len(receiver.callsSince(began, probe)) == 0; waited++ {
				require.Less(t, waited, 62, "step %d: a healthy event is sent within two probes", step)
				time.Sleep(time.Second)
			}
		}
		if random.IntN(4) == 0 {
			stop()
			_, stop = f.run(nil, opts)
		}
	}

	receiver.respondTo(allAggregates, time.Millisecond, nil)
	time.Sleep(time.Minute + askedDelay)
	stop()
	checkCalls(t, opts, receiver.callsFor(allAggregates), appended)

	minutes, err := parked.ReadMinutes(t.Context(), f.db.Reader(), "c", time.Time{}, time.Now())
	require.NoError(t, err)
	var delivered, failed int
	for _, m := range minutes {
		delivered, failed = delivered+int(m.Delivered), failed+int(m.Failed)
	}
	require.Equal(t, f.count(`outbox`), delivered)
	require.Equal(t, len(receiver.calls)-delivered, failed)

	kept := f.count(`outlog_attempts WHERE outcome = 'failed'`) + f.count(`outlog_responses WHERE failed`)
	require.LessOrEqual(t, kept, failed, "no failure is kept twice")
	require.GreaterOrEqual(t, kept, failed-countRepeatedProbes(receiver.calls), "only repeated probes may be left out")
	require.Zero(t, f.count(`outlog_parked`))
}

// countRepeatedProbes counts the calls of a long outage that have failed like the call before.
// Of a series of them, the consumer need only keep the latest.
func countRepeatedProbes(calls []receivedCall) (repeats int) {
	const longOutage = 30 * time.Second
	byEnd := func(a, b receivedCall) int { return a.ended.Compare(b.ended) }

	var failingSince time.Time
	var previous error
	for _, call := range slices.SortedStableFunc(slices.Values(calls), byEnd) {
		if previous == nil {
			failingSince = call.ended
		} else if call.err == previous && call.ended.Sub(failingSince) >= longOutage {
			repeats++
		}
		previous = call.err
	}
	return repeats
}

// checkCalls checks that each event was delivered once and in order, and that the calls kept to
// the concurrency, the rate and the receiver's delays.
func checkCalls(t *testing.T, opts consumer.Options, calls []receivedCall, appended map[string]int64) {
	delivered, last := map[string]int64{}, map[string]receivedCall{}
	for i, call := range calls {
		previous, name := last[call.aggregate], fmt.Sprint(call.aggregate, "/", call.version)
		require.Equal(t, delivered[call.aggregate]+1, call.version, "%s is out of order", name)
		require.False(t, call.began.Before(previous.ended), "%s overlaps a call for its aggregate", name)
		if previous.err == errBusy {
			require.GreaterOrEqual(t, call.began.Sub(previous.ended).Round(10*time.Microsecond), askedDelay,
				"%s is retried too early", name)
		}
		last[call.aggregate] = call
		if call.err == nil {
			delivered[call.aggregate]++
		}

		running, lastSecond := 0, 0
		for _, earlier := range calls[max(0, i-100):i] {
			if earlier.ended.After(call.began) {
				running++
			}
			if call.began.Sub(earlier.began) < time.Second {
				lastSecond++
			}
		}
		require.Less(t, running, opts.Concurrency, "%s exceeds the concurrency", name)
		if opts.Rate > 0 {
			require.LessOrEqual(t, float64(lastSecond), opts.Rate+1, "%s exceeds the rate", name)
		}
	}
	for name, n := range appended {
		require.Equal(t, n, delivered[name], "events of %s", name)
	}
}
