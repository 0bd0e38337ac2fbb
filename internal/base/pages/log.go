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
	// Gap says that other pages may have changed too, which only a sweep can find.
	Gap   bool
	pages map[uint32]bool
	owned bool // no other Changes has that map
}

// Add includes later changes that Log.Read has returned. The tables of a file share their list of
// pages, until one of them has to add a second list.
func (c *Changes) Add(later Changes) {
	c.Gap = c.Gap || later.Gap
	if len(later.pages) == 0 {
		return
	}
	if len(c.pages) == 0 {
		c.pages = later.pages
		return
	}
	if !c.owned {
		c.pages = maps.Clone(c.pages)
		c.owned = true
	}
	maps.Copy(c.pages, later.pages)
}

// Log follows the write-ahead log of a file. The zero value knows nothing, and reports a gap first.
type Log struct {
	frames int64       // how many were read; 0 if the log cannot be followed
	last   frame       // the last of those
	file   fs.FileInfo // the database file at that time
}

// frame is the header of a frame. Its checksum covers all frames before it.
type frame [24]byte

func (f frame) salt() []byte { return f[8:16] }

// Read returns the changes since the last call. Call it after a commit, before the pages are read.
//
// path and file describe the database file. index is the first 96 bytes of its -shm, or nil if
// readers do not use one. The index says how many frames count: a frame is written before its
// commit, and until then a reader still gets the old page.
func (l *Log) Read(path string, file fs.FileInfo, index []byte) (Changes, error) {
	wal, err := os.Open(path + "-wal") // SQLite has no locks on this file, so it may be closed
	if errors.Is(err, fs.ErrNotExist) {
		*l = Log{}
		return Changes{Gap: true}, nil
	} else if err != nil {
		return Changes{}, err
	}
	defer wal.Close()
	return l.read(wal, file, index)
}

func (l *Log) read(wal io.ReaderAt, file fs.FileInfo, index []byte) (Changes, error) {
	w := frames{wal: wal, found: Changes{Gap: true, pages: map[uint32]bool{}}}
	var header [32]byte
	w.readAt(header[:], 0)
	w.size = int64(be.Uint32(header[8:])) + int64(len(frame{}))
	old, salt := *l, header[16:24]
	*l = Log{}
	if len(index) < 96 || !bytes.Equal(index[:48], index[48:96]) || !bytes.Equal(index[32:40], salt) {
		w.suspect(0, math.MaxUint32, salt)
		return w.found, w.err
	}
	now := Log{frames: int64(binary.NativeEndian.Uint32(index[16:])), file: file}
	// A reset or a restore replaces frames, even under the same salt.
	if old.frames > 0 && old.frames <= now.frames && bytes.Equal(old.last.salt(), salt) && w.at(old.frames) == old.last {
		w.found.Gap = !os.SameFile(old.file, file) || !old.file.ModTime().Equal(file.ModTime())
	} else {
		old.frames = 0
	}
	now.last = w.at(now.frames)
	if w.suspect(old.frames, now.frames, salt) && w.err == nil {
		*l = now
	} else {
		w.found.Gap = true
	}
	return w.found, w.err
}

// frames reads the frames of a write-ahead log, which its writer may reset at any time.
type frames struct {
	wal   io.ReaderAt
	size  int64 // of a frame
	found Changes
	err   error
}

// readAt reports whether it has filled b.
func (w *frames) readAt(b []byte, offset int64) bool {
	_, err := w.wal.ReadAt(b, offset)
	if err != nil && !errors.Is(err, io.EOF) {
		w.err = err
	}
	return err == nil
}

// at returns a frame, counted from 1, or zeros if there is none.
func (w *frames) at(n int64) (f frame) {
	if n < 1 || w.size > 1<<17 || !w.readAt(f[:], 32+(n-1)*w.size) {
		return frame{}
	}
	return f
}

// suspect adds the pages of the frames after one, up to another. It reports whether all of those
// frames were there, with the salt.
func (w *frames) suspect(after, through int64, salt []byte) bool {
	for n := after + 1; n <= through; n++ {
		f := w.at(n)
		if f == (frame{}) || !bytes.Equal(f.salt(), salt) {
			return false
		}
		w.found.pages[be.Uint32(f[:])] = true
	}
	return true
}
