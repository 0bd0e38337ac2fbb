package pages

import (
	"bytes"
	"errors"
	"io"
	"slices"
)

// TableEnd has the bytes of a file that a new last row of a rowid table must change: the pages from
// the table's root to its last leaf, and the schema version, which keeps the root in its place.
// Comparing them needs no connection and no lock.
//
// sqlite_sequence would not do, because Django and Rails change it with each insert into any table.
// Nor would all of page 1, which changes whenever the file grows.
type TableEnd struct {
	parts    []pagePart
	pageSize int64
	checked  walPosition // The parts are unchanged up to here.
}

// pagePart is what a read has seen at an offset of a page.
type pagePart struct {
	page   uint32
	offset int64
	data   []byte
}

var errNoRowidTable = errors.New("the pages are not those of a rowid table")

// ReadTableEnd returns the end of a table as one read transaction sees it. walIndexHeader is the
// first 48 bytes of the -shm from before that transaction began, or zeros.
func ReadTableEnd(
	root uint32, readPage func(uint32) ([]byte, error), schemaVersion uint32, walIndexHeader [walIndexHeaderSize]byte,
) (*TableEnd, error) {
	end := &TableEnd{
		parts:   []pagePart{{page: 1, offset: schemaVersionOffset, data: bigEndian.AppendUint32(nil, schemaVersion)}},
		checked: positionIn(walIndexHeader[:]),
	}

	for number := root; len(end.parts) <= maxDepth; {
		data, err := readPage(number)
		if err != nil {
			return nil, err
		}
		end.parts = append(end.parts, pagePart{page: number, data: data})
		end.pageSize = int64(len(data))

		switch {
		case len(data) < minPageSize:
			return nil, errNoRowidTable
		case data[0] == leafTablePage:
			return end, nil
		case data[0] != interiorTablePage:
			return nil, errNoRowidTable
		}
		number = bigEndian.Uint32(data[leafHeaderSize:]) // the right child
	}
	return nil, errNoRowidTable
}

// IsInFile reports whether the database file has the same bytes. Use it while no -wal has commits.
func (e *TableEnd) IsInFile(file io.ReaderAt) bool {
	e.checked = walPosition{}
	return !slices.ContainsFunc(e.parts, func(part pagePart) bool { return !part.isAt(file, e.offsetInFile(part)) })
}

// IsInLatestCommit reports whether the latest commit of a file in WAL mode has the same bytes. In
// doubt it reports false. A program must be connected, because otherwise the -shm may be outdated.
func (e *TableEnd) IsInLatestCommit(file, shm, wal io.ReaderAt) bool {
	latest, ok := readCommittedPosition(shm)
	if !ok {
		return false
	}

	// If the -wal has started over, its earlier frames are in the database file.
	var after int64
	if latest.salts == e.checked.salts && latest.frameCount >= e.checked.frameCount {
		after = e.checked.frameCount
	}

	lastFrames := make([]int64, len(e.parts))
	err := visitFrames(shm, after, latest.frameCount, func(frame int64, page uint32) {
		for i, part := range e.parts {
			if part.page == page {
				lastFrames[i] = frame
			}
		}
	})
	if err != nil {
		return false
	}

	for i, part := range e.parts {
		if frame := lastFrames[i]; frame > 0 {
			ok = part.isAt(wal, e.offsetInWAL(frame))
		} else if after == 0 {
			ok = part.isAt(file, e.offsetInFile(part))
		}
		if !ok {
			return false
		}
	}

	// No lock has kept the -wal from starting over meanwhile.
	if again, _ := readCommittedPosition(shm); again.salts != latest.salts {
		return false
	}
	e.checked = latest
	return true
}

func (e *TableEnd) offsetInFile(part pagePart) int64 { return int64(part.page-1) * e.pageSize }

// offsetInWAL returns where the page of a frame begins. Frames are counted from 1.
func (e *TableEnd) offsetInWAL(frame int64) int64 {
	return WALHeaderSize + frame*frameSize(uint32(e.pageSize)) - e.pageSize
}

// isAt reports whether the page that begins at pageStart has the part's bytes.
func (p pagePart) isAt(file io.ReaderAt, pageStart int64) bool {
	data := make([]byte, len(p.data))
	_, err := file.ReadAt(data, pageStart+p.offset)
	return err == nil && bytes.Equal(data, p.data)
}
