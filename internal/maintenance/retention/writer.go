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

// Write stores events in a new file. It calls nextPage for pages of events in log order, until a
// page is empty. If Write returns nil, the file survives a power cut. After an error, which is
// either nextPage's or ErrNotStored, there is no file or a complete one.
func (d *Archive) Write(next func() ([]outbox.Record, error)) (f ArchiveFile, err error) {
	d.sweep()
	tmp, err := os.CreateTemp(d.path, temporary) // Its mode is 0600.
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
		if st, err := e.Info(); err == nil && time.Since(st.ModTime()) > 24*time.Hour {
			_ = os.Remove(filepath.Join(d.path, e.Name())) // the next run tries again
		}
	}
}
