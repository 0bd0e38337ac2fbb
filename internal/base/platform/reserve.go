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
	largest = 16 << 20 // bytes of the file: enough for the write-ahead log of pruning
	share   = 16       // of a small disk it takes one part in so many
	spare   = 4        // it is made where so many of it are free
)

func path(database string) string { return database + ".reserve" }

// KeepReserve makes a file beside a database that only takes up room, unless it is there.
// SQLite needs room even to delete: on a full disk the file is given up, so that events
// can be pruned to make more. On a disk with little room, or one whose
// room is not known, it does nothing.
func KeepReserve(database string) error {
	name := path(database)
	if _, err := os.Stat(name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	room, err := SpaceOf(filepath.Dir(database))
	size := min(largest, room.Total/share)
	if err != nil || size == 0 || room.Free < spare*size {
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

// ForgoReserve makes an empty reserve, so that KeepReserve writes none.
func ForgoReserve(database string) error { return os.WriteFile(path(database), nil, 0o600) }

// GiveUpReserve removes the file, and reports whether there was one.
func GiveUpReserve(database string) (bool, error) {
	err := os.Remove(path(database))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}
