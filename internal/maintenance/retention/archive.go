package retention

import (
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"outlog/outbox"
)

// Format is the file format of an archive.
type Format string

// The formats. NDJSON files have the extension .ndjson.zst, and Parquet files .parquet.
const (
	NDJSON  Format = "ndjson"
	Parquet Format = "parquet"
)

var (
	// ErrFormat is returned by OpenArchive for a format that is neither NDJSON nor
	// Parquet, and for Parquet in a program that was built without it.
	ErrFormat = errors.New("archive format must be ndjson or parquet")

	// ErrNotStored is returned when an archive file could not be written completely, for example on
	// a full disk. No partial file remains, and the caller must not delete the events.
	ErrNotStored = errors.New("events could not be archived, so none was deleted")

	// ErrConflict is returned when an archive file and the log have different events at the same
	// position. Most likely the log was restored from a backup. The caller should use another
	// directory.
	ErrConflict = errors.New("the archive holds other events at these positions")
)

// Archive is a directory of archive files of one log.
type Archive struct {
	path   string
	logID  string
	ending string // New files get this extension.
	encode func(io.Writer, iter.Seq[*outbox.Record]) error
}

// OpenArchive returns the archive in the directory path. It creates a missing directory with mode
// 0700. Several logs may share one directory.
func OpenArchive(path, logID string, format Format) (*Archive, error) {
	d := &Archive{path: path, logID: logID, ending: "ndjson.zst", encode: writeNDJSON}
	if format != NDJSON && format != Parquet {
		return nil, fmt.Errorf("%w: %q", ErrFormat, format)
	}
	if format == Parquet {
		if errNoParquet != nil {
			return nil, errNoParquet
		}
		d.ending, d.encode = "parquet", writeParquet
	}

	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, fmt.Errorf("archive directory: %w", err)
	}
	return d, nil
}

// ArchiveFile is one file of an archive.
type ArchiveFile struct {
	Path        string
	First, Last int64 // These are the positions of its first and last event.
}

var fileName = regexp.MustCompile(`^outlog-([A-Za-z0-9_-]+)-([0-9]{19})-([0-9]{19})\.(ndjson\.zst|parquet)$`)

// FileContaining returns the file that holds this log's event at position. If several files do, it
// returns the one that ends last. ok is false if there is none.
func (d *Archive) Covers(position int64) (f ArchiveFile, ok bool, err error) {
	entries, err := os.ReadDir(d.path)
	if err != nil {
		return f, false, fmt.Errorf("read archive: %w", err)
	}

	for _, e := range entries {
		m := fileName.FindStringSubmatch(e.Name())
		if m == nil || m[1] != d.logID {
			continue
		}

		first, _ := strconv.ParseInt(m[2], 10, 64)
		last, _ := strconv.ParseInt(m[3], 10, 64)
		containsPosition := first <= position && position <= last
		if containsPosition && last >= f.Last {
			f = ArchiveFile{Path: filepath.Join(d.path, e.Name()), First: first, Last: last}
			ok = true
		}
	}
	return f, ok, nil
}

// archivedEvent has the columns that are read back from a file to compare it with the log.
type entry struct {
	Position int64  `json:"position" parquet:"position"`
	EventID  string `json:"event_id" parquet:"event_id"`
}

// entries returns the events of the file, in log order.
func (f ArchiveFile) entries() ([]entry, error) {
	read := readNDJSON
	if strings.HasSuffix(f.Path, ".parquet") {
		read = readParquet
	}

	entries, err := read(f.Path)
	if err != nil {
		return nil, fmt.Errorf("read archive %s: %w", f.Path, err)
	}
	return entries, nil
}
