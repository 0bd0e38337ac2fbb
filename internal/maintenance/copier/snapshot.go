package copier

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/superfly/ltx"
)

var errDiskDiffers = errors.New("the file has changed without a commit, so its disk may be damaged")

// snapshot is a whole copy of a file that Litestream is reading from the disk.
type snapshot struct {
	follower *follower
	through  ltx.TXID
	pages    io.ReadCloser

	key  sumKey
	sums []uint64 // of the replica's pages at that copy
}

// renewSnapshot uploads the whole file. A snapshot replaces the earlier objects, so each page must match its sum:
// damage on the disk would otherwise reach the replica.
func (f *file) renewSnapshot(ctx context.Context) error {
	temp := f.folder.tempPath("snapshot")
	defer os.Remove(temp)

	s, err := f.writeSnapshot(ctx, temp)
	if err != nil {
		return fmt.Errorf("make a snapshot: %w", err)
	}
	if s == nil {
		return nil // The rounds report why the file is not followed.
	}

	err = s.verify(temp)
	if errors.Is(err, errDiskDiffers) {
		f.compareAgain(ctx, s.follower, err)
	}
	if err != nil {
		return fmt.Errorf("make a snapshot of %s: %v", f.name, err) // A lost snapshot does not break the generation.
	}

	// The replica's last upload must not be behind its snapshot, or a restart would use its numbers again.
	if err := f.upload(ctx, s.through); err != nil {
		return err
	}
	if err := f.copier.owner.check(ctx); err != nil {
		return err
	}
	return f.uploadFile(ctx, temp, snapshotLevel, 1, s.through)
}

// writeSnapshot writes to the disk first, because no checkpoint is possible until Litestream has read all pages.
// The result is nil if the file is released.
func (f *file) writeSnapshot(ctx context.Context, path string) (*snapshot, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	s, err := f.beginSnapshot(ctx)
	if err != nil {
		return nil, err
	}
	if s == nil {
		return nil, nil
	}
	defer s.follower.snapshots.Done()

	err = writeLarge(path, func(w io.Writer) error {
		_, err := io.Copy(w, s.pages)
		return err
	})

	cancel()
	_, _ = io.Copy(io.Discard, s.pages) // This ends when Litestream no longer reads the file.
	return s, errors.Join(err, s.pages.Close())
}

func (f *file) beginSnapshot(ctx context.Context) (*snapshot, error) {
	if err := f.copyLock.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer f.copyLock.Release(1)
	if f.follower == nil {
		return nil, nil
	}

	s := &snapshot{follower: f.follower, through: f.last, key: f.follower.sums.key}
	reader := f.follower.sums.reader()
	for sum, isKnown := reader.next(); isKnown; sum, isKnown = reader.next() {
		s.sums = append(s.sums, sum)
	}

	_, pages, err := f.follower.litestream.SnapshotReader(ctx)
	if err != nil {
		return nil, err
	}
	s.pages = pages
	f.follower.snapshots.Add(1)
	return s, nil
}

// verify returns errDiskDiffers unless the written snapshot has exactly the replica's pages.
func (s *snapshot) verify(path string) error {
	isEqual := true
	header, err := readCopy(path, func(number uint32, data []byte) {
		if int(number) > len(s.sums) || s.sums[number-1] != s.key.sumOf(data) {
			isEqual = false
		}
	})
	if err != nil {
		return err
	}

	if !isEqual || int(header.Commit) != len(s.sums) || header.MaxTXID != s.through {
		return errDiskDiffers
	}
	return nil
}

// compareAgain releases the file, unless that has happened since. The next copy then checks and compares it.
func (f *file) compareAgain(ctx context.Context, followed *follower, cause error) {
	if f.copyLock.Acquire(ctx, 1) != nil {
		return
	}
	defer f.copyLock.Release(1)

	if f.follower == followed {
		f.releaseAfter(cause)
	}
}
