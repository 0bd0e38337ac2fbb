package store

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"runtime"

	"outlog/internal/base/platform"
)

// This file detects that one of the database's files was deleted, replaced or emptied while SQLite
// has it open. Commits to such a file succeed, but are lost when the last connection closes.

// openedFile is one of SQLite's files as it was found at Open.
type openedFile struct {
	path string
	info os.FileInfo
}

// isSameFile reports whether current describes the file that was opened. On Windows it is always
// true: an open file cannot be removed or replaced there, and os.SameFile would wrongly return
// false for a file that it cannot open.
func (f openedFile) is(now os.FileInfo) bool {
	return runtime.GOOS == "windows" || os.SameFile(f.info, now)
}

// recordOpenedFiles records the identity of the database's files, which Replaced compares later.
// Each suffix is appended to the database's path.
func (db *DB) remember(suffixes ...string) error {
	for _, suffix := range suffixes {
		info, err := os.Stat(db.opts.Path + suffix)
		if err != nil {
			return err
		}
		db.files = append(db.files, openedFile{db.opts.Path + suffix, info})
	}
	return nil
}

// Replaced returns ErrReplaced if one of the database's files was removed, replaced or
// emptied since Open. Only a long-running program that never writes needs to call it.
// Update and DB.Run make this check automatically.
//
// For package internal/cli of this module.
func (db *DB) Replaced() error {
	if size, err := db.WALBytes(); db.opts.immutable && err == nil && size > 0 {
		return fmt.Errorf("%w: %s is in use since it was opened for reading without locks; open it again", ErrUnavailable, db.opts.Path)
	}
	for _, f := range db.files {
		now, err := os.Stat(f.path)
		switch {
		case err != nil && !errors.Is(err, fs.ErrNotExist):
			continue
		case err == nil && f.is(now) && (f.path != db.opts.Path || db.hasItsContent(now)):
			continue
		}
		err = fmt.Errorf("%w: %s", ErrReplaced, f.path)
		db.writer.refuse(err)
		return err
	}
	return nil
}

// overwritten reports whether the database file is a backup, or was emptied and got some of
// its pages back by a checkpoint.
func (db *DB) overwritten() bool {
	b := bytesOf(db.opts.Path, writeVersion, db.landmark.Load())
	if b == nil {
		return false
	}
	return b[0] == isBackup || (b[1] == 0 && !db.findLandmark())
}

// hasItsContent reports whether the open file was neither emptied nor overwritten.
func (db *DB) hasItsContent(file fs.FileInfo) bool {
	return file.Size() > 0 && (db.wpool == nil || !db.overwritten())
}

// findLandmark notes where the file has the first byte of the table of migrations, and
// reports whether that is elsewhere than before: VACUUM moves pages. The byte is never 0, and
// only a migration writes its page. While the page is not in the file yet, the landmark is
// the file's first byte, which is never 0 either.
func (db *DB) findLandmark() (moved bool) {
	var at int64
	err := db.reader.QueryRowContext(context.Background(), `SELECT (rootpage - 1) * page_size FROM sqlite_schema, pragma_page_size WHERE name = ?`, coreTable).Scan(&at)
	if err != nil || at == db.landmark.Load() {
		return false
	}
	if b := bytesOf(db.opts.Path, at); b == nil || b[0] == 0 {
		at = 0
	}
	db.landmark.Store(at)
	return true
}

// The byte of SQLite's header that says how to write the file. It is isBackup in a file that
// a backup or VACUUM INTO made and that never had a write-ahead log, and 2 once it had one.
const (
	writeVersion = 18
	isBackup     = 1
)

// isCopy reports whether a database file is a backup. SQLite would mix it with any
// write-ahead log that it finds.
func isCopy(path string) bool {
	b := bytesOf(path, writeVersion)
	return b != nil && b[0] == isBackup
}

// bytesOf reads single bytes of a database file, 0 for one after its end. It returns nil if
// this process may not open the file beside SQLite.
func bytesOf(path string, offsets ...int64) []byte {
	if !platform.MayLook() {
		return nil
	}

	f, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer f.Close()

	b := make([]byte, len(offsets))
	for i, at := range offsets {
		if _, err := f.ReadAt(b[i:i+1], at); err != nil && err != io.EOF {
			return nil
		}
	}
	return b
}
