package command

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/cli"
	"outlog/internal/host"
	"outlog/internal/maintenance/backups"
	"outlog/node"
	"outlog/store"
)

// rehearse implements `outlog check`. It starts the program on a private copy of a database, as far as no event is
// handled. The error of a start that would be refused is a cli.RefusedStart.
func (p Program) rehearse(ctx context.Context, database string) (rehearsal host.Rehearsal, err error) {
	removeLeftCopies()
	folder, err := os.MkdirTemp("", copyFolderPattern)
	if err != nil {
		return rehearsal, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(folder)) }()

	opts := p.Node
	opts.Standby = false
	opts.Logger = slog.New(slog.DiscardHandler)
	opts.Engine.IsRehearsal = true
	if opts.Dir != "" {
		opts.Dir = folder
	}
	if opts.DB != "" {
		opts.DB = filepath.Join(folder, filepath.Base(opts.DB))
	}

	copyPath, _ := opts.Paths()
	var migratesLog bool
	if copyPath != "" && platform.Exists(database) {
		if err := copyDatabase(ctx, database, copyPath); err != nil {
			return rehearsal, fmt.Errorf("copy the database: %w", err)
		}
		migratesLog = hasOlderLog(ctx, copyPath)
	}

	rehearsal, err = p.startOnCopy(ctx, opts)
	rehearsal.MigratesLog = migratesLog
	if err != nil && ctx.Err() == nil {
		return rehearsal, cli.RefusedStart{Err: err}
	}
	return rehearsal, err
}

// hasOlderLog reports whether a database has an earlier version of outlog's schema. The start reports other errors.
func hasOlderLog(ctx context.Context, path string) bool {
	db, err := store.OpenReader(ctx, path)
	if err != nil {
		return errors.Is(err, store.ErrOlder)
	}
	_ = db.Close() // It was only read.
	return false
}

const copyFolderPattern = "outlog-check-*"

// removeLeftCopies removes the copies of checks that were killed, or whose Setup has ended the process. No check lasts
// an hour.
func removeLeftCopies() {
	folders, _ := filepath.Glob(filepath.Join(os.TempDir(), copyFolderPattern)) // The pattern is valid.
	for _, folder := range folders {
		info, err := os.Lstat(folder)
		if err != nil {
			continue // Another check has removed it.
		}
		if time.Since(info.ModTime()) > time.Hour {
			_ = os.RemoveAll(folder) // It may be another user's.
		}
	}
}

// copyDatabase copies a database of any version, which its owner may be using.
func copyDatabase(ctx context.Context, from, to string) error {
	if err := checkSpace(backups.FileSize(from), filepath.Dir(to)); err != nil {
		return err
	}
	return store.CopyFile(ctx, from, to)
}

// checkSpace refuses a copy that would take a disk's headroom. A migration may rewrite the whole copy.
func checkSpace(copyBytes int64, folder string) error {
	disk, err := platform.SpaceOf(folder)
	if err != nil {
		return nil // The copy may still fit.
	}

	needed, keptFree := 2*copyBytes, 2*disk.Headroom()
	if disk.Free >= needed+keptFree {
		return nil
	}
	return fmt.Errorf("%s has %s free, but the rehearsal needs %s, and must leave %s; free some space, or set TMPDIR to a folder on another disk",
		filepath.Dir(folder), human.Size(disk.Free), human.Size(needed), human.Size(keptFree))
}

// startOnCopy does what Run does until the consumers would start, and opens no port.
func (p Program) startOnCopy(ctx context.Context, opts node.Options) (rehearsal host.Rehearsal, err error) {
	if p.Setup == nil {
		return rehearsal, errNoSetup
	}

	n, err := node.Open(ctx, opts)
	if err != nil {
		return rehearsal, err
	}
	defer func() { err = errors.Join(err, n.Close(), n.Store().Engine().ClosePools()) }() // Setup may panic.

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	if _, err := p.callSetup(ctx, n); err != nil {
		return rehearsal, err
	}
	if _, err := p.Ops.Engine(n); err != nil {
		return rehearsal, fmt.Errorf("the port for operators: %w", err)
	}
	return n.Engine().Rehearse(ctx)
}
