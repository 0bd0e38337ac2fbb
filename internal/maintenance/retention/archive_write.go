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
func (a *Archive) Write(nextPage func() ([]outbox.Record, error)) (file ArchiveFile, err error) {
	a.removeStaleTempFiles()
	tmp, err := os.CreateTemp(a.path, tempFilePattern) // Its mode is 0600.
	if err != nil {
		return file, fmt.Errorf("%w: %w", ErrNotStored, err)
	}
	defer func() {
		if err != nil {
			_ = tmp.Close()
			_ = os.Remove(tmp.Name())
		}
	}()

	if file, err = a.encodePages(tmp, nextPage); err != nil {
		return ArchiveFile{}, err
	}
	if err := a.commitFile(tmp, &file); err != nil {
		return ArchiveFile{}, fmt.Errorf("%w: %w", ErrNotStored, err)
	}
	return file, nil
}

// encodePages writes all pages of events to w. The result has their positions, but no path yet.
func (a *Archive) encodePages(w io.Writer, nextPage func() ([]outbox.Record, error)) (ArchiveFile, error) {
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

	writeErr := a.encode(w, events)
	if readErr != nil {
		return ArchiveFile{}, readErr
	}
	if writeErr != nil {
		return ArchiveFile{}, fmt.Errorf("%w: %w", ErrNotStored, writeErr)
	}
	return file, nil
}

// commitFile syncs a temporary file, and only then renames it to its final name. It sets file.Path.
func (a *Archive) commitFile(tmp *os.File, file *ArchiveFile) error {
	if file.First == 0 {
		return errors.New("no events")
	}
	if err := errors.Join(tmp.Sync(), tmp.Close()); err != nil {
		return err
	}

	name := fmt.Sprintf("outlog-%s-%019d-%019d.%s", a.logID, file.First, file.Last, a.extension)
	file.Path = filepath.Join(a.path, name)
	if err := platform.Rename(tmp.Name(), file.Path); err != nil {
		return err
	}
	return platform.SyncDir(a.path)
}

// tempFilePattern is the pattern of a file's name while it is written.
const tempFilePattern = ".outlog-archive-*.tmp"

// removeStaleTempFiles removes the temporary files of killed processes. It keeps a file that was
// modified within a day, because another process may still be writing it.
func (a *Archive) removeStaleTempFiles() {
	entries, _ := os.ReadDir(a.path) // Write reports a bad directory when it creates its file.
	for _, e := range entries {
		if ok, _ := filepath.Match(tempFilePattern, e.Name()); !ok {
			continue
		}
		info, err := e.Info()
		if err != nil {
			continue
		}

		if time.Since(info.ModTime()) > 24*time.Hour {
			_ = os.Remove(filepath.Join(a.path, e.Name())) // The next run tries again.
		}
	}
}
