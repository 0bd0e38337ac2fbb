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
		schedule pollSchedule
		writer   writerState
		polls    int              // at most
		pauses   [3]time.Duration // 5 ms, 1 s and 10 s after the write
	}{
		"the lock is free":        {writer: writerState{isLockVisible: true}, polls: 12, pauses: [3]time.Duration{idlePollInterval, idlePollInterval, idlePollInterval}},
		"a writer holds the lock": {writer: writerState{isLockVisible: true, holdsWriteLock: true}, polls: 110, pauses: [3]time.Duration{ms, 100 * ms, time.Second}},
		"no lock was seen":        {polls: 150, pauses: [3]time.Duration{ms, 100 * ms, idlePollInterval}},
		"the read came too early": {schedule: pollSchedule{readTooEarly: true}, writer: writerState{isLockVisible: true}, polls: 80, pauses: [3]time.Duration{ms, 100 * ms, idlePollInterval}},
		"a notification was lost": {schedule: pollSchedule{missedNotification: true}, writer: writerState{isLockVisible: true}, polls: 310, pauses: [3]time.Duration{ms, 10 * ms, idlePollInterval}},
		"late ones, with a -wal":  {schedule: pollSchedule{hasDelayedNotifications: true}, writer: writerState{hasSHM: true}, polls: 1400, pauses: [3]time.Duration{ms, 50 * ms, 50 * ms}},
		"late ones, without":      {schedule: pollSchedule{hasDelayedNotifications: true}, writer: writerState{isRollbackMode: true}, polls: 260, pauses: [3]time.Duration{ms, 100 * ms, 500 * ms}},
		"no notifications":        {schedule: pollSchedule{isPollingOnly: true}, writer: writerState{isLockVisible: true}, polls: 3200, pauses: [3]time.Duration{ms, 10 * ms, 20 * ms}},
	} {
		start, polls := time.Now(), 0
		c.schedule.recordWrite(start)
		for i, after := range []time.Duration{5 * ms, time.Second, 10 * time.Second} {
			pause, _ := c.schedule.nextPoll(start.Add(after), c.writer)
			require.Equal(t, c.pauses[i], pause, "%s, after %v", name, after)
		}
		for at := time.Duration(0); at < time.Minute; polls++ {
			pause, _ := c.schedule.nextPoll(start.Add(at), c.writer)
			at += pause
		}
		require.LessOrEqual(t, polls, c.polls, name)
	}
}

// TestPollsReplaceNotificationsWhileCommitsAreSkipped checks when a file counts as busy.
func TestPollsReplaceNotificationsWhileCommitsAreSkipped(t *testing.T) {
	const ms = time.Millisecond
	start := time.Now()
	scheduleAfterSkips := func(skips ...time.Duration) *pollSchedule {
		var schedule pollSchedule
		for _, at := range skips {
			schedule.recordSkip(start.Add(at))
		}
		return &schedule
	}
	isBusyAt := func(schedule *pollSchedule, at time.Duration) bool {
		pause, isBusy := schedule.nextPoll(start.Add(at), writerState{isLockVisible: true})
		require.Equal(t, isBusy, pause == busyPollInterval)
		return isBusy
	}

	require.False(t, isBusyAt(scheduleAfterSkips(0), ms), "a single commit does not delay the event after it")
	require.False(t, isBusyAt(scheduleAfterSkips(0, 60*ms), 61*ms), "nor do rare commits")
	require.True(t, isBusyAt(scheduleAfterSkips(0, 40*ms), 89*ms))
	require.False(t, isBusyAt(scheduleAfterSkips(0, 40*ms), 90*ms), "the application has paused")

	_, isBusy := scheduleAfterSkips(0, 40*ms).nextPoll(start.Add(41*ms), writerState{isLockVisible: true, isRollbackMode: true})
	require.False(t, isBusy, "polls would miss the locks of a rollback journal")

	doubtful := scheduleAfterSkips(0, 40*ms)
	doubtful.recordDoubt()
	require.False(t, isBusyAt(doubtful, 41*ms))

	steady := scheduleAfterSkips(0, 500*ms, 999*ms)
	require.False(t, steady.isSkippedReadDue(start.Add(999*ms)))
	require.True(t, steady.isSkippedReadDue(start.Add(time.Second)), "later commits do not postpone the read")
}
