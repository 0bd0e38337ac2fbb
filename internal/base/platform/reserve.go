package platform

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
)

const (
	maxReserveBytes     = 16 << 20 // bytes of the file: enough for the write-ahead log of pruning
	reserveDivisor      = 16       // of a small disk it takes one part in so many
	reserveSafetyFactor = 3        // it is made where so many of it are free beyond the headroom
)

func reservePath(database string) string { return database + ".reserve" }

// KeepReserve makes a file beside a database that only takes up room, unless it is there.
// SQLite needs room even to delete: on a full disk the file is given up, so that events
// can be pruned to make more. On a disk with little room, or one whose
// room is not known, it does nothing.
func KeepReserve(database string) error {
	name := reservePath(database)
	if _, err := os.Stat(name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	space, _ := SpaceOf(filepath.Dir(database)) // It is zero if the system does not report it.
	size := reserveSize(space)
	if size == 0 {
		return nil
	}

	f, err := os.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("keep a reserve: %w", err)
	}
	// Random bytes take their room on file systems that compress, too.
	_, err = io.CopyN(f, rand.NewChaCha8([32]byte{}), size)
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return errors.Join(fmt.Errorf("keep a reserve: %w", err), os.Remove(name))
	}
	return nil
}

// reserveSize returns 0 if the disk has so little space that the file could stop the import.
func reserveSize(disk Space) int64 {
	size := min(maxReserveBytes, disk.Total/reserveDivisor)
	if disk.Free < disk.Headroom()+reserveSafetyFactor*size {
		return 0
	}
	return size
}

// ForgoReserve makes an empty reserve, so that KeepReserve writes none.
func ForgoReserve(database string) error { return os.WriteFile(reservePath(database), nil, 0o600) }

// GiveUpReserve removes the file, and reports whether there was one.
func GiveUpReserve(database string) (bool, error) {
	err := os.Remove(reservePath(database))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}
