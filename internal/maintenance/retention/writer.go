package retention

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"outlog/internal/base/platform"
	"outlog/outbox"
)

// Write makes a file of the events that next returns, page after page in log order,
// until it returns none. When Write returns nil the file survives a power cut;
// otherwise there is none, or at worst a whole one. Errors: next's, ErrNotStored.
func (d *Archive) Write(next func() ([]outbox.Record, error)) (f ArchiveFile, err error) {
	d.sweep()
	tmp, err := os.CreateTemp(d.path, temporary) // mode 0600
	if err != nil {
		return f, fmt.Errorf("%w: %w", ErrNotStored, err)
	}
	var page []outbox.Record
	var unread error
	err = d.encode(tmp, func(yield func(*outbox.Record) bool) {
		for page, unread = next(); unread == nil && len(page) > 0; page, unread = next() {
			f.First, f.Last = cmp.Or(f.First, page[0].Position), page[len(page)-1].Position
			for i := range page {
				if !yield(&page[i]) {
					return
				}
			}
		}
	})
	if err == nil && unread == nil {
		if err = d.finish(tmp, &f); err == nil {
			return f, nil
		}
	}
	_, _ = tmp.Close(), os.Remove(tmp.Name())
	return ArchiveFile{}, cmp.Or(unread, fmt.Errorf("%w: %w", ErrNotStored, err))
}

// finish syncs a temporary file, and only then gives it its name.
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

// sweep removes temporary files of killed runs. A file that was written to within a day may
// be another process's.
func (d *Archive) sweep() {
	entries, _ := os.ReadDir(d.path) // creating the file will say what is wrong
	for _, e := range entries {
		if ok, _ := filepath.Match(temporary, e.Name()); !ok {
			continue
		}
		if st, err := e.Info(); err == nil && time.Since(st.ModTime()) > 24*time.Hour {
			_ = os.Remove(filepath.Join(d.path, e.Name())) // the next run tries again
		}
	}
}
