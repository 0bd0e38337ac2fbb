package pages

import (
	"errors"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
)

// Changes lists the pages of a file that may have changed. The zero value means no changes.
type Changes struct {
	// Incomplete is true if other pages may have changed too. Only a sweep can find them.
	Incomplete bool

	pages     map[uint32]bool
	ownsPages bool // The map is not shared with another Changes.
}

// Add merges a later result of WALReader.Read into c. The set of pages is copied on write, so that
// the tables of a file can share it.
func (c *Changes) Add(later Changes) {
	c.Incomplete = c.Incomplete || later.Incomplete
	if len(later.pages) == 0 {
		return
	}
	if len(c.pages) == 0 {
		c.pages = later.pages
		return
	}

	if !c.ownsPages {
		c.pages = maps.Clone(c.pages)
		c.ownsPages = true
	}
	maps.Copy(c.pages, later.pages)
}

// WALReader follows the write-ahead log of a database. The zero value is ready to use, and its
// first result is incomplete.
type WALReader struct {
	frameCount int64 // The number of frames read so far, or 0 if the reader has lost track.
	lastFrame  frameHeader
	dbInfo     fs.FileInfo // The state of the database file at the last read.
}

const maxFrameSize = 2 * maxPageSize

// Read returns the changes since the last call. Call it after a commit, before the pages are read.
//
// path and dbInfo describe the database file. walIndex is the first 96 bytes of its -shm file, or
// nil if readers do not use that file. The WAL index says how many frames are committed. Later
// frames must be left for the next call, because a reader would still get their old pages.
func (r *WALReader) Read(path string, dbInfo fs.FileInfo, walIndex []byte) (Changes, error) {
	// SQLite holds no locks on this file, so closing it is safe.
	wal, err := os.Open(path + "-wal")
	if errors.Is(err, fs.ErrNotExist) {
		*r = WALReader{}
		return Changes{Incomplete: true}, nil
	}
	if err != nil {
		return Changes{}, err
	}
	defer wal.Close()

	return r.read(wal, dbInfo, walIndex)
}

// read implements Read. If it cannot read all committed frames, it leaves r at its zero value, so
// that the next result is incomplete too.
func (r *WALReader) read(wal io.ReaderAt, dbInfo fs.FileInfo, walIndex []byte) (Changes, error) {
	previous := *r
	*r = WALReader{}

	frames := frameReader{wal: wal, changes: Changes{Incomplete: true, pages: map[uint32]bool{}}}
	var header WALHeader
	frames.readAt(header[:], 0)
	salts := header.Salts()
	frames.frameSize = frameSize(header.pageSize())

	// Without a usable WAL index, any frame may be committed.
	committed, ok := committedPosition(walIndex)
	if !ok || committed.salts != salts {
		frames.collectPages(0, math.MaxUint32, salts)
		return frames.changes, frames.err
	}
	frameCount := committed.frameCount

	// Resume after the last frame seen, but only if that frame is still there. A reset or a restore
	// replaces frames, and a restore can even keep the salt.
	canResume := previous.frameCount > 0 &&
		previous.frameCount <= frameCount &&
		previous.lastFrame.salts() == salts &&
		frames.headerAt(previous.frameCount) == previous.lastFrame
	var resumeAfter int64
	if canResume {
		resumeAfter = previous.frameCount
		dbUnchanged := os.SameFile(previous.dbInfo, dbInfo) && previous.dbInfo.ModTime().Equal(dbInfo.ModTime())
		frames.changes.Incomplete = !dbUnchanged
	}

	lastFrame := frames.headerAt(frameCount)
	foundAll := frames.collectPages(resumeAfter, frameCount, salts)
	readFailed := frames.err != nil
	if !foundAll || readFailed {
		frames.changes.Incomplete = true
		return frames.changes, frames.err
	}

	*r = WALReader{frameCount: frameCount, lastFrame: lastFrame, dbInfo: dbInfo}
	return frames.changes, nil
}

// frameReader reads the frames of a write-ahead log, which its writer may reset at any time.
type frameReader struct {
	wal       io.ReaderAt
	frameSize int64
	changes   Changes
	err       error
}

// readAt reads into b, and reports whether it has filled b. Errors other than EOF are kept in r.err.
func (r *frameReader) readAt(b []byte, offset int64) bool {
	_, err := r.wal.ReadAt(b, offset)
	if err != nil && !errors.Is(err, io.EOF) {
		r.err = err
	}
	return err == nil
}

// headerAt returns the header of frame n, counted from 1, or zeros if there is no such frame.
func (r *frameReader) headerAt(n int64) (header frameHeader) {
	if n < 1 || r.frameSize > maxFrameSize {
		return frameHeader{}
	}
	if !r.readAt(header[:], WALHeaderSize+(n-1)*r.frameSize) {
		return frameHeader{}
	}
	return header
}

// collectPages adds the pages of the frames in the range (after, through] to r.changes. It stops
// and returns false at a frame that is missing or has another salt.
func (r *frameReader) collectPages(after, through int64, salts WALSalts) bool {
	for n := after + 1; n <= through; n++ {
		header := r.headerAt(n)
		if header == (frameHeader{}) || header.salts() != salts {
			return false
		}
		pageNumber := bigEndian.Uint32(header[:])
		r.changes.pages[pageNumber] = true
	}
	return true
}
