package chaos

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"outlog/internal/base/retry"
	"outlog/node"
	"outlog/store"
)

const (
	// detectionTimeout is how long the service may still accept orders after its database was
	// destroyed. It checks at each sync, and this time allows for responses in flight.
	noticeWithin = 2 * time.Second

	// exitTimeout is how much longer the service may run, to report the problem to its clients.
	endWithin = 20 * time.Second
)

// restoreDatabase backs up the running service's database, lets the service accept more orders,
// and then restores the backup. One time in three, it restores the previous backup again
// instead.
func (t *faultInjector) restoreDatabase(ctx context.Context, random *rand.Rand) error {
	if t.lastCopy == nil || random.IntN(3) > 0 {
		if err := t.copyAndGoOn(ctx, random); err != nil {
			return err
		}
	}
	if err := t.down(ctx, random); err != nil {
		return err
	}
	return t.putBack(ctx)
}

// emptyDatabase truncates the running service's database, as a command that creates a fresh one
// would. After the service has exited, it restores a backup.
func (t *faultInjector) emptyDatabase(ctx context.Context, random *rand.Rand) error {
	if err := t.copyAndGoOn(ctx, random); err != nil {
		return err
	}
	if err := t.endsAfter(ctx, func() error { return os.Truncate(t.database(), 0) }); err != nil {
		return fmt.Errorf("the database was emptied: %w", err)
	}
	return t.putBack(ctx)
}

// removeWAL deletes the running service's write-ahead log. After the service has exited, it
// restarts the service with the remaining database file.
func (t *faultInjector) removeWAL(ctx context.Context, random *rand.Rand) error {
	if err := t.copyAndGoOn(ctx, random); err != nil {
		return err
	}
	if err := t.endsAfter(ctx, func() error { return os.Remove(t.database() + "-wal") }); err != nil {
		return fmt.Errorf("the write-ahead log was removed: %w", err)
	}

	left, err := eventIDs(ctx, t.database())
	if err != nil {
		return fmt.Errorf("read what is left: %w", err)
	}
	t.undo(restore{copied: t.lastCopy.copied, had: t.lastCopy.holds, holds: left})
	return t.server.Start(ctx)
}

// expectExitAfter calls destroy while the service is running. It returns an error unless the
// service then stops accepting orders, and exits with an error.
func (t *faultInjector) endsAfter(ctx context.Context, take func() error) error {
	p, _ := t.server.current()
	p.expected.Store(true)
	if err := take(); err != nil {
		return err
	}

	if !p.awaitExit(ctx, noticeWithin) {
		before := t.load.accepted.Load()
		done := p.awaitExit(ctx, endWithin)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case t.load.accepted.Load() != before:
			return fmt.Errorf("serve accepted orders for more than %v", noticeWithin)
		case !done:
			return fmt.Errorf("serve still runs after %v", noticeWithin+endWithin)
		}
	}

	t.server.set(nil)
	if p.err == nil {
		return errors.New("serve ended without an error")
	}
	return nil
}

// awaitExit reports whether the process exits before the timeout passes or ctx ends.
func (p *process) awaitExit(ctx context.Context, timeout time.Duration) bool {
	select {
	case <-p.done:
		return true
	case <-time.After(timeout):
		return false
	case <-ctx.Done():
		return false
	}
}

// backUpAndWait backs up the database, and then waits so that the service accepts more orders.
func (t *faultInjector) copyAndGoOn(ctx context.Context, random *rand.Rand) error {
	if err := t.copyDatabase(ctx, t.older()); err != nil {
		return fmt.Errorf("copy the database: %w", err)
	}
	retry.Sleep(ctx, between(random, 100*time.Millisecond, time.Second))
	return nil
}

// backupDir returns the directory of the database's latest backup.
func (t *faultInjector) older() string { return filepath.Join(t.copies, "database") }

// backUpDatabase writes a backup into dir, and records its events in lastBackup.
func (t *faultInjector) copyDatabase(ctx context.Context, dir string) error {
	r := restore{copied: time.Now()}
	if err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700)); err != nil {
		return err
	}

	path := node.DatabasePath(dir)
	db, err := store.OpenReader(ctx, t.database())
	if err != nil {
		return err
	}
	if err := errors.Join(db.Backup(ctx, path), db.Close()); err != nil {
		return err
	}

	r.holds, err = eventIDs(ctx, path)
	t.lastCopy = &r
	return err
}

// eventIDs returns the ids of all events in a database.
func eventIDs(ctx context.Context, path string) (map[string]bool, error) {
	db, err := store.OpenReader(ctx, path)
	if err != nil {
		return nil, err
	}

	ids := map[string]bool{}
	err = eachRow(ctx, db.Reader(), `SELECT event_id FROM outbox`, func(scan func(...any) error) error {
		var id string
		err := scan(&id)
		ids[id] = true
		return err
	})
	return ids, errors.Join(err, db.Close())
}

// restoreAndStart replaces the stopped service's database by the latest backup, and starts it.
func (t *faultInjector) putBack(ctx context.Context) error {
	t.undo(*t.lastCopy)

	for _, suffix := range []string{"", "-wal", "-shm"} {
		if err := os.Remove(t.database() + suffix); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}

	if err := os.CopyFS(t.dir, os.DirFS(t.older())); err != nil {
		return err
	}
	return t.server.Start(ctx)
}

// recordRestore records that the database was rolled back to the state r.
func (t *faultInjector) undo(r restore) {
	t.server.mu.Lock()
	r.run = t.server.runs
	t.server.mu.Unlock()
	t.restores = append(t.restores, r)
}
