// Package backup copies a log into a new data directory, whether or not its service is running.
package backup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"outlog/internal/admin"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/deliver/webhook"
	"outlog/internal/service/run"
	"outlog/node"
	"outlog/store"
)

// Result describes a backup.
type Result struct {
	Dir     string         `json:"dir"`
	LogID   string         `json:"log_id"`
	Head    int64          `json:"head"` // The position of the backup's last event.
	Bytes   int64          `json:"bytes"`
	Seconds float64        `json:"seconds"`
	Checks  []store.Result `json:"checks"`
}

// Options has the additional checks and the progress callbacks of a backup. Both callbacks are
// required.
type Options struct {
	Checks []store.Check // Checks of the application's own tables.
	// OnProgress is called about ten times a second, with the bytes copied so far and the estimated
	// total.
	Copying func(done, total int64)
	// Checking is called when the copy is complete, and its checks begin.
	Checking func()
}

// Create copies the database into an empty directory, verifies the copy, and only then gives it its
// final name. It also copies the signing secrets and the start record. It does not copy the stream,
// because a node rebuilds that from the log.
//
// If the copy is readable but fails a check, Create keeps it as outlog.db.failed-verify, and
// returns an error.
func Take(ctx context.Context, db *store.DB, dir string, o Options) (Result, error) {
	size, err := copySize(ctx, db)
	if err != nil {
		return Result{}, err
	}
	if room, err := platform.SpaceOf(dir); err == nil && room.Free < size {
		return Result{}, fmt.Errorf("%s has %s free, the backup needs %s", dir, human.Size(room.Free), human.Size(size))
	}
	from := filepath.Dir(db.Path())
	final := node.DatabasePath(dir)
	partial := final + ".partial"
	began := time.Now()
	r := Result{Dir: dir}
	err = copyDatabase(ctx, db, partial, func(done int64) { o.Copying(min(done, size), size) })
	if err == nil {
		o.Checking()
		err = r.check(ctx, partial, o.Checks)
	}
	failed := r.failedCheck()
	if failed != nil {
		final += ".failed-verify"
	}
	if err == nil {
		err = errors.Join(webhook.CopySecrets(from, dir), run.CopyRecord(from, dir))
	}
	if err == nil {
		err = errors.Join(platform.Rename(partial, final), platform.SyncDir(dir), platform.SyncDir(filepath.Dir(dir)))
	}
	if err != nil {
		_ = os.Remove(partial)
		return Result{}, fmt.Errorf("backup to %s: %w", dir, err)
	}
	if failed != nil {
		return Result{}, fmt.Errorf("the copy does not pass %q: %s; it is kept as %s; `outlog verify` shows whether the database passes", failed.Name, failed.Detail, final)
	}
	r.Seconds = time.Since(began).Seconds()
	r.Bytes, err = platform.DiskUsage(final)
	return r, err
}

// estimateCopySize returns the size of the database without its free pages.
func copySize(ctx context.Context, db *store.DB) (bytes int64, err error) {
	err = private.Reader(db).QueryRowContext(ctx, `SELECT (page_count - freelist_count) * page_size FROM pragma_page_count, pragma_freelist_count, pragma_page_size`).Scan(&bytes)
	return bytes, err
}

// copyDatabase copies the database to a file, and regularly passes that file's size to progress.
func copyDatabase(ctx context.Context, db *store.DB, to string, progress func(bytes int64)) error {
	progress(0)
	done := make(chan error, 1)
	go func() { done <- db.Backup(ctx, to) }()

	look := time.NewTicker(100 * time.Millisecond)
	defer look.Stop()
	for {
		select {
		case err := <-done:
			return err
		case <-look.C:
			if now, err := platform.DiskUsage(to); err == nil {
				progress(now)
			}
		}
	}
}

// verifyCopy runs all checks on the copy, and stores their results in r. If they pass, it also
// fills in LogID and Head. A failed check is not an error.
func (r *Result) check(ctx context.Context, path string, application []store.Check) error {
	db, err := store.OpenReader(ctx, path)
	if err != nil {
		return err
	}
	defer db.Close()

	if r.Checks, err = admin.Verify(ctx, db, application...); err != nil {
		return err
	}
	if r.failedCheck() != nil {
		return nil
	}

	s, err := admin.ReadStatus(ctx, db)
	r.LogID, r.Head = s.LogID, s.Head
	return err
}

// failedCheck returns the first check that the copy has failed, or nil.
func (r *Result) failedCheck() *store.Result {
	for _, c := range r.Checks {
		if !c.OK {
			return &c
		}
	}
	return nil
}
