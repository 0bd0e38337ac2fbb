package broker

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// storeDir is the broker's store directory. Its content is a copy of the log, so it is thrown
// away at the first doubt.
type storeDir string

// marker is the file that says a start has begun and not succeeded. It lives in
// the store directory, so that moving the directory away moves it too.
func (d storeDir) marker() string { return filepath.Join(string(d), "starting") }

// quarantined is where a store goes that a start did not survive.
func (d storeDir) quarantined() string { return filepath.Clean(string(d)) + ".bad" }

// prepare makes the directory ready for a start of the server, and returns
// whether the one that was there has been put into quarantine.
func (d storeDir) prepare() (moved bool, err error) {
	if err := d.make(); err != nil {
		return false, asStoreDirError(err)
	}
	if _, err = os.Stat(d.marker()); err == nil {
		moved, err = d.quarantine()
	} else if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	if err == nil {
		err = d.removeIndexes()
	}
	if err == nil {
		err = d.mark()
	}
	return moved, asStoreDirError(err)
}

// asStoreDirError wraps an error as ErrStoreDir; nil stays nil.
func asStoreDirError(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", ErrStoreDir, err)
}

func (d storeDir) make() error {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return err
	}
	return os.Chmod(string(d), 0o700)
}

// mark writes the marker. It reaches the disk before the server reads a byte of
// the store: a start that brings the machine down must be seen too.
func (d storeDir) mark() error {
	f, err := os.OpenFile(d.marker(), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

func (d storeDir) unmark() error { return asStoreDirError(os.RemoveAll(d.marker())) }

// quarantine moves the store beside itself and makes an empty one. Only the latest quarantined
// store is kept. A store that holds nothing is left where it is, or a second death during a
// start would replace the evidence by an empty directory.
func (d storeDir) quarantine() (moved bool, err error) {
	if streams, _ := fs.Glob(os.DirFS(string(d)), "jetstream/*/streams/*"); len(streams) == 0 {
		return false, nil
	}
	if err := os.RemoveAll(d.quarantined()); err != nil {
		return false, fmt.Errorf("remove the older quarantine: %w", err)
	}
	if err := os.Rename(string(d), d.quarantined()); err != nil {
		return false, fmt.Errorf("quarantine: %w", err)
	}
	return true, d.make()
}

// removeIndexes removes the server's summary of each stream. The server reads the messages
// themselves then, which costs a moment and cannot hang: a damaged message with an intact
// index can make it fill a hole of 2^60 sequences.
func (d storeDir) removeIndexes() error {
	found, _ := fs.Glob(os.DirFS(string(d)), "jetstream/*/streams/*/msgs/index.db") // fails for a bad pattern only
	for _, name := range found {
		if err := os.RemoveAll(filepath.Join(string(d), name)); err != nil {
			return err
		}
	}
	return nil
}

// messages is the directory that holds a stream's messages.
func (d storeDir) messages(stream string) string {
	return filepath.Join(string(d), "jetstream", "$G", "streams", stream, "msgs")
}

// hasStream reports whether a stream may have a directory.
func (d storeDir) hasStream(stream string) bool {
	_, err := os.Stat(filepath.Dir(d.messages(stream)))
	return !errors.Is(err, fs.ErrNotExist)
}
