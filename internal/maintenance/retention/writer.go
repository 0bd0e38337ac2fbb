package retention

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"outlog/internal/base/platform"
	"outlog/outbox"
)

// Write stores events in a new file. It calls nextPage for pages of events in log order, until a
// page is empty. If Write returns nil, the file survives a power cut. After an error, which is
// either nextPage's or ErrNotStored, there is no file or a complete one.
func (d *Archive) Write(next func() ([]outbox.Record, error)) (f ArchiveFile, err error) {
	d.sweep()
	tmp, err := os.CreateTemp(d.path, temporary) // Its mode is 0600.
	if err != nil {
		return f, fmt.Errorf("%w: %w", ErrNotStored, err)
	}
	defer func() {
		if err != nil {
			_ = tmp.Close()
			_ = os.Remove(tmp.Name())
		}
	}()

	if f, err = d.encodePages(tmp, next); err != nil {
		return ArchiveFile{}, err
	}
	if err := d.finish(tmp, &f); err != nil {
		return ArchiveFile{}, fmt.Errorf("%w: %w", ErrNotStored, err)
	}
	return f, nil
}

// encodePages writes all pages of events to w. The result has their positions, but no path yet.
func (d *Archive) encodePages(w io.Writer, nextPage func() ([]outbox.Record, error)) (ArchiveFile, error) {
	var file ArchiveFile
	var readErr error
	events := func(yield func(*outbox.Record) bool) {
		for {
			page, err := nextPage()
			if err != nil {
				readErr = err
				return
			}
			if len(page) == 0 {
				return
			}

			file.First = cmp.Or(file.First, page[0].Position)
			file.Last = page[len(page)-1].Position
			for i := range page {
				if !yield(&page[i]) {
					return
				}
			}
		}
	}

	writeErr := d.encode(w, events)
	if readErr != nil {
		return ArchiveFile{}, readErr
	}
	if writeErr != nil {
		return ArchiveFile{}, fmt.Errorf("%w: %w", ErrNotStored, writeErr)
	}
	return file, nil
}

// commitFile syncs a temporary file, and only then renames it to its final name. It sets file.Path.
func (d *Archive) finish(tmp *os.File, f *ArchiveFile) error {
	if f.First == 0 {
		return errors.New("no events")
	}
	if err := errors.Join(tmp.Sync(), tmp.Close()); err != nil {
		return err
	}

	f.Path = filepath.Join(d.path, fmt.Sprintf("outlog-%s-%019d-%019d.%s", d.logID, f.First, f.Last, d.ending))
	if err := platform.Rename(tmp.Name(), f.Path); err != nil {
		return err
	}
	return platform.SyncDir(d.path)
}

// temporary is the pattern of a file's name while it is written.
const temporary = ".outlog-archive-*.tmp"

// removeStaleTempFiles removes the temporary files of killed processes. It keeps a file that was
// modified within a day, because another process may still be writing it.
func (d *Archive) sweep() {
	entries, _ := os.ReadDir(d.path) // Write reports a bad directory when it creates its file.
	for _, e := range entries {
		if ok, _ := filepath.Match(temporary, e.Name()); !ok {
			continue
		}
		info, err := e.Info()
		if err != nil {
			continue
		}

		if time.Since(info.ModTime()) > 24*time.Hour {
			_ = os.Remove(filepath.Join(d.path, e.Name())) // The next run tries again.
		}
	}
}
