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

// Polling intervals, and for how long after a write they apply.
const (
	lookSoon      = time.Millisecond
	soon          = 100 * time.Millisecond
	lookLater     = 10 * time.Millisecond
	later         = 2 * time.Second
	lookIdle      = 5 * time.Second
	lookBlind     = 20 * time.Millisecond // where the system gives no notifications
	lookBlindEach = 4 * time.Millisecond  // for each such file, if that is longer

	// Where notifications come late: while a -wal is in use, and with a rollback journal, whose commits
	// most applications sync. A new -wal is reported at once. Each poll opens the file for a moment.
	lookLateWAL = 50 * time.Millisecond
	lookLate    = 500 * time.Millisecond
)

// pollDivisor is the time since the last write, divided by the pause until the next poll. So polling
// adds at most a tenth to the time that a slow commit has taken.
const pollDivisor = 10

// pauseFactor is the pause after a read, divided by the time for which its connection was open. Each
// connection parses the whole schema, so without the pause a busy file with many tables would be
// open nearly always. The pause is never longer than soon.
const pauseFactor = 4

// reportsEveryWrite says that a watched folder also reports the first writes to a new file.
const reportsEveryWrite = platform.Linux

// reportsLate says that a write to an open file may cause no notification, and leave the file's
// time unchanged, until the writer syncs or closes it.
const reportsLate = runtime.GOOS == "windows"

// writer is what a poll has found out about the program that writes.
type writer struct {
	stamp     stamp
	locked    bool // it holds a write lock,
	appending bool // which is that of the -wal
	visible   bool // its lock was seen with the latest change
	indexed   bool // there is a -shm
	rollback  bool // the file has a rollback journal
}

// pace decides when a follower polls next.
type pace struct {
	blind  bool // the system gives no notifications
	late   bool // it may give them late
	missed bool // a change came without one, and none has come since
	early  bool // the last read came after a write, but before any new commit in -shm

	stamp stamp     // the files at the last poll
	wrote time.Time // the last write or read
	began time.Time // the first of the writes that have followed each other closely since the last read

	resume time.Time // the end of the pause after the last read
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

// followed notes a read of the file, whose connection was open from opened until now.
func (p *pace) followed(opened, now time.Time, early bool) {
	p.wrote, p.began = now, now
	p.early = early
	p.resume = now.Add(min(pauseFactor*now.Sub(opened), soon))
}

// written notes a write to the files.
func (p *pace) written(now time.Time) {
	if now.Sub(p.wrote) >= soon {
		p.began = now
	}
	p.wrote = now
}

// next returns the time until the next poll. spilling reports a transaction that keeps writing
// without a commit: a notification for each of its pages would cost more than the polls.
func (p *pace) next(now time.Time, w writer) (pause time.Duration, spilling bool) {
	if w.appending && w.stamp != p.stamp {
		p.written(now)
	}
	p.stamp = w.stamp
	since := now.Sub(p.wrote)
	deaf := p.blind || p.missed
	unsure := !w.visible || p.early
	longest := lookIdle
	if p.late && w.indexed {
		longest = lookLateWAL
	} else if p.late && w.rollback {
		longest = lookLate
	}
	switch {
	case w.appending && since < soon && p.wrote.Sub(p.began) >= soon:
		return lookLater, true
	case since < soon && (deaf || !w.visible): // these polls also catch the lock of a short request
		return lookSoon, false
	case since < later && deaf:
		return lookLater, false
	case p.blind:
		return max(lookBlind, time.Duration(blindFollowers.Load())*lookBlindEach), false
	case w.locked || (since < later && unsure):
		return min(max(since/pollDivisor, lookSoon), longest), false
	}
	return longest, false
}
