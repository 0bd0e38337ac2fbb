package platform

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"

	"outlog/internal/base/datadir"
)

// The reserve is a ballast file next to a database. SQLite needs free space even to delete rows. So
// when the disk is full, outlog removes the reserve, and can then prune events to free more space.
const (
	// maxReserveBytes is enough for the WAL frames that pruning writes.
	maxReserveBytes = 16 << 20

	// reserveDivisor limits the reserve to a sixteenth of a small disk.
	reserveDivisor = 16

	// The reserve is created only if reserveSafetyFactor times its size is free beyond the headroom.
	reserveSafetyFactor = 3
)

func reservePath(database string) string { return datadir.Reserve.Of(database) }

// EnsureReserve creates a database's reserve file, unless it exists. It does nothing if the disk's
// free space is low or unknown.
func EnsureReserve(database string) error {
	name := reservePath(database)
	if _, err := os.Stat(name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	space, _ := SpaceOf(filepath.Dir(database)) // zero if the system does not report it
	size := reserveSize(space)
	if size == 0 {
		return nil
	}

	f, err := os.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("keep a reserve: %w", err)
	}

	if !preallocate(f, size) {
		// Random bytes take up space even on a file system that compresses.
		_, err = io.CopyN(f, rand.NewChaCha8([32]byte{}), size)
	}
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return errors.Join(fmt.Errorf("keep a reserve: %w", err), os.Remove(name))
	}
	return nil
}

// FullReserve returns the size of a reserve on this disk.
func (s Space) FullReserve() int64 { return min(maxReserveBytes, s.Total/reserveDivisor) }

// reserveSize returns the size of the reserve for a disk. It returns 0 if the disk is so full that
// the reserve itself could stop imports.
func reserveSize(disk Space) int64 {
	size := disk.FullReserve()
	if disk.Free < disk.Headroom()+reserveSafetyFactor*size {
		return 0
	}
	return size
}

// DisableReserve creates an empty reserve file, so that EnsureReserve writes nothing. Tests use it.
func DisableReserve(database string) error { return os.WriteFile(reservePath(database), nil, 0o600) }

// ReleaseReserve removes the reserve file, and reports whether it existed.
func ReleaseReserve(database string) (bool, error) {
	err := os.Remove(reservePath(database))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}
