package consumer_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// TestScheduleModel plays seeded random histories of a receiver that is healthy, down, refuses
// everything or throttles, next to events that it always refuses. It then checks the receiver's
// own ledger against the rules of scheduling.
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
	r, p := newRig(t, store.Options{}), &receiver{}
	o := target(p)
	o.Concurrency, o.Rate = 1+random.IntN(8), float64(20*random.IntN(2))
	o.BackoffMax, o.DrainTimeout = 20*time.Second, time.Second
	took := func() time.Duration { return time.Duration(1+random.IntN(40)) * time.Millisecond }
	appended := map[string]int64{}
	add := func(names ...string) {
		for _, name := range names {
			appended[name]++
		}
		r.append(names...)
	}
	p.set("bad", took(), errRefused)
	_, stop := r.run(nil, o)
	for step := range 8 {
		failure := []error{nil, nil, errRefused, errDown, errBusy}[random.IntN(5)]
		if p.set("bad", took(), errRefused); failure != nil {
			p.set("", took(), failure)
		}
		var names []string
		for range random.IntN(50) {
			names = append(names, fmt.Sprint([]string{"bad", "good", "good"}[random.IntN(3)], random.IntN(30)))
		}
		add(names...)
		began := time.Now()
		time.Sleep(time.Duration(5+random.IntN(15)) * time.Second)
		if calls := len(p.since(began.Add(3*time.Second), "good")); failure == errDown || failure == errBusy {
			require.LessOrEqual(t, calls, 20+2*o.Concurrency, "step %d: a receiver that is down or busy is only probed", step)
		}
		if failure == nil {
			probe := fmt.Sprint("prompt", step)
			add(probe)
			for waited := 0; len(p.since(began, probe)) == 0; waited++ {
				require.Less(t, waited, 62, "step %d: a healthy event is sent within two probes", step)
				time.Sleep(time.Second)
			}
		}
		if random.IntN(4) == 0 {
			stop()
			_, stop = r.run(nil, o)
		}
	}
	p.set("", time.Millisecond, nil)
	time.Sleep(time.Minute + askedDelay)
	stop()
	checkLedger(t, o, p.since(time.Time{}, ""), appended)

	minutes, err := parked.ReadMinutes(t.Context(), r.db.Reader(), "c", time.Time{}, time.Now())
	require.NoError(t, err)
	var delivered, failed int
	for _, m := range minutes {
		delivered, failed = delivered+int(m.Delivered), failed+int(m.Failed)
	}
	require.Equal(t, r.count(`outbox`), delivered)
	require.Equal(t, len(p.calls)-delivered, failed)
	require.Equal(t, failed, r.count(`outlog_attempts WHERE outcome = 'failed'`)+r.count(`outlog_responses WHERE failed`), "each failure is kept once")
	require.Zero(t, r.count(`outlog_parked`))
}

// checkLedger checks that each event was delivered once and in order, and that the calls kept to
// the concurrency, the rate and the receiver's delays.
func checkLedger(t *testing.T, o consumer.Options, calls []received, appended map[string]int64) {
	delivered, last := map[string]int64{}, map[string]received{}
	for i, c := range calls {
		before, name := last[c.aggregate], fmt.Sprint(c.aggregate, "/", c.version)
		require.Equal(t, delivered[c.aggregate]+1, c.version, "%s is out of order", name)
		require.False(t, c.began.Before(before.ended), "%s overlaps a call for its aggregate", name)
		if before.err == errBusy {
			require.GreaterOrEqual(t, c.began.Sub(before.ended).Round(10*time.Microsecond), askedDelay, "%s is retried too early", name)
		}
		if last[c.aggregate] = c; c.err == nil {
			delivered[c.aggregate]++
		}
		running, lastSecond := 0, 0
		for _, earlier := range calls[max(0, i-100):i] {
			if earlier.ended.After(c.began) {
				running++
			}
			if c.began.Sub(earlier.began) < time.Second {
				lastSecond++
			}
		}
		require.Less(t, running, o.Concurrency, "%s exceeds the concurrency", name)
		require.False(t, o.Rate > 0 && float64(lastSecond) > o.Rate+1, "%s exceeds the rate", name)
	}
	for name, n := range appended {
		require.Equal(t, n, delivered[name], "events of %s", name)
	}
}
