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

	"outlog/internal/base/platform"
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
	// ErrFormat is returned by OpenArchive for a format that is neither NDJSON nor Parquet.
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
	path      string
	logID     string
	extension string // New files get this extension.
	encode    func(io.Writer, iter.Seq[*outbox.Record]) error
}

// OpenArchive returns the archive in the directory path. It creates a missing directory with mode
// 0700. Several logs may share one directory.
func OpenArchive(path, logID string, format Format) (*Archive, error) {
	archive := &Archive{path: path, logID: logID, extension: "ndjson.zst", encode: writeNDJSON}
	if format != NDJSON && format != Parquet {
		return nil, fmt.Errorf("%w: %q", ErrFormat, format)
	}
	if err := CheckParquet(path, format); err != nil {
		return nil, err
	}
	if format == Parquet {
		archive.extension, archive.encode = "parquet", LinkedParquet.Write
	}

	if err := platform.MkdirAllPrivate(path); err != nil {
		return nil, fmt.Errorf("archive directory: %w", err)
	}
	return archive, nil
}

// ArchiveFile is one file of an archive.
type ArchiveFile struct {
	Path        string
	First, Last int64 // These are the positions of its first and last event.
}

var fileNamePattern = regexp.MustCompile(`^outlog-([A-Za-z0-9_-]+)-([0-9]{19})-([0-9]{19})\.(ndjson\.zst|parquet)$`)

// FileContaining returns the file that holds this log's event at position. If several files do, it
// returns the one that ends last. ok is false if there is none.
func (a *Archive) FileContaining(position int64) (file ArchiveFile, ok bool, err error) {
	entries, err := os.ReadDir(a.path)
	if err != nil {
		return file, false, fmt.Errorf("read archive: %w", err)
	}

	for _, e := range entries {
		match := fileNamePattern.FindStringSubmatch(e.Name())
		if match == nil || match[1] != a.logID {
			continue
		}

		first, _ := strconv.ParseInt(match[2], 10, 64)
		last, _ := strconv.ParseInt(match[3], 10, 64)
		containsPosition := first <= position && position <= last
		if containsPosition && last >= file.Last {
			file = ArchiveFile{Path: filepath.Join(a.path, e.Name()), First: first, Last: last}
			ok = true
		}
	}
	return file, ok, nil
}

// ArchivedEvent has the columns that are read back from a file to compare it with the log.
type ArchivedEvent struct {
	Position int64  `json:"position" parquet:"position"`
	EventID  string `json:"event_id" parquet:"event_id"`
}

// readEvents returns the events of the file, in log order.
func (f ArchiveFile) readEvents() ([]ArchivedEvent, error) {
	read := readNDJSON
	if isParquetFile(f.Path) {
		read = readParquet
	}

	events, err := read(f.Path)
	if err != nil {
		return nil, fmt.Errorf("read archive %s: %w", f.Path, err)
	}
	return events, nil
}
