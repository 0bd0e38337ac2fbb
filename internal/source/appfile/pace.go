package appfile

import (
	"runtime"
	"sync/atomic"
	"time"

	"outlog/internal/base/platform"
)

// The notification of a write comes before its commit is visible: mostly by less than a
// millisecond, and by more if the disk is slow. No notification marks the end of that gap, but the
// writer holds its lock throughout. So a follower checks the files after each notification, and
// polls only while a writer holds the lock. Where locks or notifications cannot be relied on, it
// polls for two seconds after each write.

const (
	// Polls are fast for fastPollWindow after a write, and then slow until slowPollWindow has passed.
	lookSoon  = time.Millisecond
	soon      = 100 * time.Millisecond
	lookLater = 10 * time.Millisecond
	later     = 2 * time.Second
	lookIdle  = 5 * time.Second

	// These replace idlePollInterval where the system sends no notifications. The interval grows
	// with the number of such files.
	lookBlind     = 20 * time.Millisecond
	lookBlindEach = 4 * time.Millisecond

	// These replace idlePollInterval where notifications may be delayed. Each poll there opens the
	// file for a moment. A rollback journal needs fewer polls, because most applications sync its
	// commits. A file without a -wal in use needs none, because a new -wal is reported at once.
	lookLateWAL = 50 * time.Millisecond
	lookLate    = 500 * time.Millisecond
)

// pollDivisor sets the poll interval during a slow commit to a tenth of the time since the last
// write. So polling adds at most 10 % to the commit's latency.
const pollDivisor = 10

// cooldownFactor sets the cooldown after a read to four times as long as the connection was open,
// up to fastPollWindow. Each connection parses the whole schema, so without a cooldown a busy file
// with many tables would be open nearly always.
const pauseFactor = 4

// notifiesEveryWrite is true if a watched folder also reports the first writes to a new file.
const reportsEveryWrite = platform.Linux

// delaysNotifications is true if a write to an open file may cause no notification, and leave the
// modification time unchanged, until the writer syncs or closes the file.
const reportsLate = runtime.GOOS == "windows"

// writer is what a poll has found out about the program that writes.
type writer struct {
	stamp     stamp
	locked    bool
	appending bool
	visible   bool // The writer's lock was seen together with its latest change.
	indexed   bool
	rollback  bool
}

// pace decides when a follower polls next.
type pace struct {
	blind  bool // The system sends no notifications.
	late   bool
	missed bool // A change came without a notification, and none has arrived since.
	early  bool // The last read followed a write, but the -shm showed no new commit yet.

	stamp stamp     // The files at the last poll.
	wrote time.Time // The time of the last write or read.
	began time.Time // When the current burst of writes began. A read starts a new burst.

	resume time.Time
}

// blindFollowers counts the followers of the process that get no notifications.
var blindFollowers atomic.Int64

func (p *pace) setBlind(blind bool) {
	if blind && !p.blind {
		blindFollowers.Add(1)
	} else if p.blind && !blind {
		blindFollowers.Add(-1)
	}
	p.blind = blind
}

// recordRead records a read whose connection was open from openedAt until now, and starts the cooldown.
func (p *pace) followed(opened, now time.Time, early bool) {
	p.wrote, p.began = now, now
	p.early = early
	p.resume = now.Add(min(pauseFactor*now.Sub(opened), soon))
}

// recordWrite records a write to the files. A write after a pause starts a new burst.
func (p *pace) written(now time.Time) {
	if now.Sub(p.wrote) >= soon {
		p.began = now
	}
	p.wrote = now
}

// nextPoll returns the time until the next poll. isSpilling reports a large transaction that keeps
// writing pages without a commit. A notification for each page would cost more than the polls.
func (p *pace) next(now time.Time, w writer) (pause time.Duration, spilling bool) {
	if w.appending && w.stamp != p.stamp {
		p.written(now)
	}
	p.stamp = w.stamp

	since := now.Sub(p.wrote)
	isLongBurst := since < soon && p.wrote.Sub(p.began) >= soon
	if w.appending && isLongBurst {
		return lookLater, true
	}

	deaf := p.blind || p.missed
	mayCommitUnnoticed := since < later && (!w.visible || p.early)
	switch {
	case since < soon && (deaf || !w.visible): // These polls also catch the lock of a short request.
		return lookSoon, false
	case since < later && deaf:
		return lookLater, false
	case p.blind:
		return max(lookBlind, time.Duration(blindFollowers.Load())*lookBlindEach), false
	case w.locked || mayCommitUnnoticed:
		return min(max(since/pollDivisor, lookSoon), p.maxInterval(w)), false
	}
	return p.maxInterval(w), false
}

// maxInterval returns the poll interval for a file in which no commit is expected.
func (p *pace) maxInterval(w writer) time.Duration {
	switch {
	case p.late && w.indexed:
		return lookLateWAL
	case p.late && w.rollback:
		return lookLate
	}
	return lookIdle
}
