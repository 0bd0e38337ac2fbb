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
	detectionTimeout = 2 * time.Second

	// exitTimeout is how much longer the service may run, to report the problem to its clients.
	exitTimeout = 20 * time.Second
)

// restoreDatabase backs up the running service's database, lets the service accept more orders,
// and then restores the backup. One time in three, it restores the previous backup again
// instead.
func (f *faultInjector) restoreDatabase(ctx context.Context, random *rand.Rand) error {
	if f.lastBackup == nil || random.IntN(3) > 0 {
		if err := f.backUpAndWait(ctx, random); err != nil {
			return err
		}
	}
	if err := f.stopOrKill(ctx, random); err != nil {
		return err
	}
	return f.restoreAndStart(ctx)
}

// emptyDatabase truncates the running service's database, as a command that creates a fresh one
// would. After the service has exited, it restores a backup.
func (f *faultInjector) emptyDatabase(ctx context.Context, random *rand.Rand) error {
	if err := f.backUpAndWait(ctx, random); err != nil {
		return err
	}
	if err := f.expectExitAfter(ctx, func() error { return os.Truncate(f.databasePath(), 0) }); err != nil {
		return fmt.Errorf("the database was emptied: %w", err)
	}
	return f.restoreAndStart(ctx)
}

// removeWAL deletes the running service's write-ahead log, and restarts the service after it has
// exited. That loses the latest commits, so the audit has to treat it like a restore.
func (f *faultInjector) removeWAL(ctx context.Context, random *rand.Rand) error {
	// This backup is not restored here. It shows which events existed before the fault.
	if err := f.backUpAndWait(ctx, random); err != nil {
		return err
	}
	if err := f.expectExitAfter(ctx, func() error { return os.Remove(f.databasePath() + "-wal") }); err != nil {
		return fmt.Errorf("the write-ahead log was removed: %w", err)
	}

	remaining, err := eventIDs(ctx, f.databasePath())
	if err != nil {
		return fmt.Errorf("read what is left: %w", err)
	}
	f.recordRestore(restore{
		backupStartedAt: f.lastBackup.backupStartedAt,
		atRisk:          f.lastBackup.remaining, // Any of these events may have been only in the WAL.
		remaining:       remaining,
	})
	return f.server.Start(ctx)
}

// expectExitAfter calls destroy while the service is running. It returns an error unless the
// service then stops accepting orders, and exits with an error.
func (f *faultInjector) expectExitAfter(ctx context.Context, destroy func() error) error {
	p, _ := f.server.current()
	p.exitExpected.Store(true)
	if err := destroy(); err != nil {
		return err
	}

	if !p.awaitExit(ctx, detectionTimeout) {
		acceptedBefore := f.load.accepted.Load()
		hasExited := p.awaitExit(ctx, exitTimeout)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case f.load.accepted.Load() != acceptedBefore:
			return fmt.Errorf("serve accepted orders for more than %v", detectionTimeout)
		case !hasExited:
			return fmt.Errorf("serve still runs after %v", detectionTimeout+exitTimeout)
		}
	}

	f.server.setProcess(nil)
	if p.exitErr == nil {
		return errors.New("serve ended without an error")
	}
	return nil
}

// awaitExit reports whether the process exits before the timeout passes or ctx ends.
func (p *process) awaitExit(ctx context.Context, timeout time.Duration) bool {
	select {
	case <-p.exited:
		return true
	case <-time.After(timeout):
		return false
	case <-ctx.Done():
		return false
	}
}

// backUpAndWait backs up the database, and then waits so that the service accepts more orders.
func (f *faultInjector) backUpAndWait(ctx context.Context, random *rand.Rand) error {
	if err := f.backUpDatabase(ctx, f.backupDir()); err != nil {
		return fmt.Errorf("copy the database: %w", err)
	}
	retry.Sleep(ctx, randomDuration(random, 100*time.Millisecond, time.Second))
	return nil
}

// backupDir returns the directory of the database's latest backup.
func (f *faultInjector) backupDir() string { return filepath.Join(f.backupRoot, "database") }

// backUpDatabase writes a backup into dir, and records its events in lastBackup.
func (f *faultInjector) backUpDatabase(ctx context.Context, dir string) error {
	backup := restore{backupStartedAt: time.Now()}
	if err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700)); err != nil {
		return err
	}

	path := node.DatabasePath(dir)
	db, err := store.OpenReader(ctx, f.databasePath())
	if err != nil {
		return err
	}
	if err := errors.Join(db.Backup(ctx, path), db.Close()); err != nil {
		return err
	}

	backup.remaining, err = eventIDs(ctx, path)
	f.lastBackup = &backup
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
func (f *faultInjector) restoreAndStart(ctx context.Context) error {
	f.recordRestore(*f.lastBackup)

	for _, suffix := range []string{"", "-wal", "-shm"} {
		if err := os.Remove(f.databasePath() + suffix); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}

	if err := os.CopyFS(f.dir, os.DirFS(f.backupDir())); err != nil {
		return err
	}
	return f.server.Start(ctx)
}

// recordRestore records that the database was rolled back to the state r.
func (f *faultInjector) recordRestore(r restore) {
	f.server.mu.Lock()
	r.generation = f.server.generation
	f.server.mu.Unlock()
	f.restores = append(f.restores, r)
}
