package copier

import (
	"errors"
	"os"
	"time"

	"github.com/superfly/ltx"

	"outlog/internal/base/platform"
)

const (
	// minBacklogAge is how long a round must make no progress before its copies' space counts. It lets a prompt upload end.
	minBacklogAge = 2 * time.Second

	// A checkpoint counts as waiting if it has both of its locks in lockSamples samples, lockSampleInterval apart.
	lockSamples        = 10
	lockSampleInterval = 10 * time.Millisecond

	// delayedCheckpointMemory is how long health names a file whose checkpoint had to wait for a comparison.
	delayedCheckpointMemory = time.Hour
)

var (
	errBacklog         = errors.New("its copies wait for their upload, and take too much space")
	errCheckpointWaits = errors.New("another connection's checkpoint keeps all writers out until the replica's read ends")
)

// findHarm returns why following the file harms the application, or nil. The file is then released, and a later
// comparison finds what has changed meanwhile. The caller holds f.copyLock.
func (f *file) findHarm() error {
	if f.follower == nil || !f.copier.canReopen {
		return nil
	}
	if f.isBacklogged() {
		return errBacklog
	}
	if f.isInTheWayOfACheckpoint() {
		return errCheckpointWaits
	}
	return nil
}

// isBacklogged reports whether an upload fails or lasts, and the waiting copies take too much space.
func (f *file) isBacklogged() bool {
	since := f.awaitedSince.Load()
	return since != nil && time.Since(*since) >= minBacklogAge && f.lacksSpaceForCopies()
}

// lacksSpaceForCopies reports whether copies wait, and outgrow the file or the disk. The caller holds f.copyLock.
func (f *file) lacksSpaceForCopies() bool {
	uploaded := f.lastUploaded()
	if f.last <= uploaded {
		return false
	}
	if space, err := platform.SpaceOf(string(f.folder)); err == nil && space.Free < space.Headroom() {
		return true
	}
	return f.backlog.measure(f.folder, uploaded, f.last) > max(maxKeptBytes, sizeOf(f.path))
}

// backlog is the size of a range of local copies. It spares a long outage from reading all their sizes each second.
type backlog struct {
	after, through ltx.TXID
	bytes          int64
}

// measure returns the size of the local copies in a range. Its end never moves back.
func (b *backlog) measure(folder localFolder, after, through ltx.TXID) int64 {
	if b.after != after || b.through == 0 {
		*b = backlog{after: after, through: after}
		if ids, _ := folder.list(); len(ids) > 0 { // After a restart, the last upload is unknown, and after is 0.
			b.through = max(after, ids[0]-1)
		}
	}

	for ; b.through < through; b.through++ {
		b.bytes += sizeOf(folder.copyPath(b.through + 1))
	}
	return b.bytes
}

// isInTheWayOfACheckpoint reports whether the read must end for a checkpoint that waits, such as TRUNCATE. A file is
// first followed for as long as its comparison took, which leaves half of the time to the rounds.
func (f *file) isInTheWayOfACheckpoint() bool {
	for range lockSamples {
		if !f.follower.locks.isCheckpointing() {
			return false
		}
		time.Sleep(lockSampleInterval)
	}

	if time.Since(f.follower.comparedAt) >= f.follower.comparisonTime {
		return true
	}
	if f.follower.comparisonTime >= time.Second { // A shorter wait is within any usual busy timeout.
		f.delayedCheckpointAt.Store(new(time.Now()))
	}
	return false
}

// sizeOf returns 0 for a missing file.
func sizeOf(path string) int64 {
	info, err := os.Stat(path)
	if err != nil {
		return 0
	}
	return info.Size()
}
