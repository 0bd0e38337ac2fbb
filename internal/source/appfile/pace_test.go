package appfile

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestPollsOnlyForAWriter: in the minute after a write, the files are polled often only if a
// commit may still become visible without a notification.
func TestPollsOnlyForAWriter(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		pace   pace
		writer writer
		polls  int              // at most
		pauses [3]time.Duration // 5 ms, 1 s and 10 s after the write
	}{
		"the lock is free":        {writer: writer{visible: true}, polls: 12, pauses: [3]time.Duration{lookIdle, lookIdle, lookIdle}},
		"a writer holds the lock": {writer: writer{visible: true, locked: true}, polls: 110, pauses: [3]time.Duration{ms, 100 * ms, time.Second}},
		"no lock was seen":        {polls: 150, pauses: [3]time.Duration{ms, 100 * ms, lookIdle}},
		"the read came too early": {pace: pace{early: true}, writer: writer{visible: true}, polls: 80, pauses: [3]time.Duration{ms, 100 * ms, lookIdle}},
		"a notification was lost": {pace: pace{missed: true}, writer: writer{visible: true}, polls: 310, pauses: [3]time.Duration{ms, 10 * ms, lookIdle}},
		"late ones, with a -wal":  {pace: pace{late: true}, writer: writer{indexed: true}, polls: 1400, pauses: [3]time.Duration{ms, 50 * ms, 50 * ms}},
		"late ones, without":      {pace: pace{late: true}, writer: writer{rollback: true}, polls: 260, pauses: [3]time.Duration{ms, 100 * ms, 500 * ms}},
		"no notifications":        {pace: pace{blind: true}, writer: writer{visible: true}, polls: 3200, pauses: [3]time.Duration{ms, 10 * ms, 20 * ms}},
	} {
		start, polls := time.Now(), 0
		c.pace.written(start)
		for i, after := range []time.Duration{5 * ms, time.Second, 10 * time.Second} {
			pause, _ := c.pace.next(start.Add(after), c.writer)
			require.Equal(t, c.pauses[i], pause, "%s, after %v", name, after)
		}
		for at := time.Duration(0); at < time.Minute; polls++ {
			pause, _ := c.pace.next(start.Add(at), c.writer)
			at += pause
		}
		require.LessOrEqual(t, polls, c.polls, name)
	}
}
