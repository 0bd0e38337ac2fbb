package copier

import (
	"errors"
	"os"
	"time"

	"outlog/internal/base/platform"
)

const (
	// maxBacklogAge is how long a file is followed while its upload fails or lasts.
	maxBacklogAge = 30 * time.Second

	// minBacklogAge replaces it if the copies take too much space. It lets a prompt upload end.
	minBacklogAge = 2 * time.Second

	// A checkpoint counts as waiting if it has both of its locks in lockSamples samples, lockSampleInterval apart.
	lockSamples        = 10
	lockSampleInterval = 10 * time.Millisecond

	// delayedCheckpointMemory is how long health names a file whose checkpoint had to wait for a comparison.
	delayedCheckpointMemory = time.Hour
)

var (
	errBacklog         = errors.New("its copies wait for their upload")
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

// isBacklogged reports whether the copies have waited too long for their upload, or take too much space.
func (f *file) isBacklogged() bool {
	since := f.awaitedSince.Load()
	if since == nil || time.Since(*since) < minBacklogAge || f.last <= f.lastUploaded() {
		return false
	}
	if time.Since(*since) >= maxBacklogAge {
		return true
	}
	if space, err := platform.SpaceOf(string(f.folder)); err == nil && space.Free < space.Headroom() {
		return true
	}

	var waitingBytes int64
	for id := f.lastUploaded() + 1; id <= f.last; id++ {
		waitingBytes += sizeOf(f.folder.copyPath(id))
	}
	fileBytes := int64(f.follower.last.Commit) * int64(f.follower.last.PageSize)
	return waitingBytes > max(maxKeptBytes, fileBytes)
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
