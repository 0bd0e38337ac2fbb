package pages

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
)

// Changes says which pages of a file may have changed. The zero value is none.
type Changes struct {
	// Incomplete says that other pages may have changed too, which only a sweep can find.
	Incomplete bool
	pages      map[uint32]bool
	ownsPages  bool // no other Changes has that map
}

// Add includes later changes that Log.Read has returned. The tables of a file share their list of
// pages, until one of them has to add a second list.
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

// WALReader follows the write-ahead log of a file. The zero value knows nothing, and reports a gap first.
type WALReader struct {
	frameCount int64       // how many were read; 0 if the log cannot be followed
	lastFrame  frameHeader // the last of those
	dbInfo     fs.FileInfo // the database file at that time
}

// frameHeader is the header of a frame. Its checksum covers all frames before it.
type frameHeader [24]byte

func (h frameHeader) salt() []byte { return h[8:16] }

// Read returns the changes since the last call. Call it after a commit, before the pages are read.
//
// path and file describe the database file. index is the first 96 bytes of its -shm, or nil if
// readers do not use one. The index says how many frames count: a frame is written before its
// commit, and until then a reader still gets the old page.
func (r *WALReader) Read(path string, dbInfo fs.FileInfo, walIndex []byte) (Changes, error) {
	wal, err := os.Open(path + "-wal") // SQLite has no locks on this file, so it may be closed
	if errors.Is(err, fs.ErrNotExist) {
		*r = WALReader{}
		return Changes{Incomplete: true}, nil
	} else if err != nil {
		return Changes{}, err
	}
	defer wal.Close()
	return r.read(wal, dbInfo, walIndex)
}

func (r *WALReader) read(wal io.ReaderAt, dbInfo fs.FileInfo, walIndex []byte) (Changes, error) {
	w := frameReader{wal: wal, changes: Changes{Incomplete: true, pages: map[uint32]bool{}}}
	var header [32]byte
	w.readAt(header[:], 0)
	w.frameSize = int64(bigEndian.Uint32(header[8:])) + int64(len(frameHeader{}))
	old, salt := *r, header[16:24]
	*r = WALReader{}
	if len(walIndex) < 96 || !bytes.Equal(walIndex[:48], walIndex[48:96]) || !bytes.Equal(walIndex[32:40], salt) {
		w.collectPages(0, math.MaxUint32, salt)
		return w.changes, w.err
	}
	now := WALReader{frameCount: int64(binary.NativeEndian.Uint32(walIndex[16:])), dbInfo: dbInfo}
	// A reset or a restore replaces frames, even under the same salt.
	if old.frameCount > 0 && old.frameCount <= now.frameCount && bytes.Equal(old.lastFrame.salt(), salt) && w.headerAt(old.frameCount) == old.lastFrame {
		w.changes.Incomplete = !os.SameFile(old.dbInfo, dbInfo) || !old.dbInfo.ModTime().Equal(dbInfo.ModTime())
	} else {
		old.frameCount = 0
	}
	now.lastFrame = w.headerAt(now.frameCount)
	if w.collectPages(old.frameCount, now.frameCount, salt) && w.err == nil {
		*r = now
	} else {
		w.changes.Incomplete = true
	}
	return w.changes, w.err
}

// frameReader reads the frames of a write-ahead log, which its writer may reset at any time.
type frameReader struct {
	wal       io.ReaderAt
	frameSize int64 // of a frame
	changes   Changes
	err       error
}

// readAt reports whether it has filled b.
func (r *frameReader) readAt(b []byte, offset int64) bool {
	_, err := r.wal.ReadAt(b, offset)
	if err != nil && !errors.Is(err, io.EOF) {
		r.err = err
	}
	return err == nil
}

// headerAt returns a frame, counted from 1, or zeros if there is none.
func (r *frameReader) headerAt(n int64) (header frameHeader) {
	if n < 1 || r.frameSize > 1<<17 || !r.readAt(header[:], 32+(n-1)*r.frameSize) {
		return frameHeader{}
	}
	return header
}

// collectPages adds the pages of the frames after one, up to another. It reports whether all of those
// frames were there, with the salt.
func (r *frameReader) collectPages(after, through int64, salt []byte) bool {
	for n := after + 1; n <= through; n++ {
		header := r.headerAt(n)
		if header == (frameHeader{}) || !bytes.Equal(header.salt(), salt) {
			return false
		}
		r.changes.pages[bigEndian.Uint32(header[:])] = true
	}
	return true
}
