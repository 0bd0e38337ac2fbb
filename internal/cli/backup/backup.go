// Package backup copies a log and the application's files into a new directory, whether or not its service is running.
package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/laststart"
	"outlog/internal/base/platform"
	"outlog/internal/cli/locate"
	"outlog/internal/maintenance/backups"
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

	AppFiles []string `json:"-"` // the originals' paths
	Warnings []string `json:"-"`
}

// Options has the additional checks and the progress callbacks of a backup. Both callbacks are
// required.
type Options struct {
	Checks []store.Check // Checks of the application's own tables.
	// IsRunLog is true for the log of `outlog run`, and MaxDisk is then its max_disk, or 0.
	IsRunLog bool
	MaxDisk  int64
	// AppFiles are copied after the log.
	AppFiles []backups.AppFile
	// OnProgress is called about ten times a second, with the bytes copied so far and the estimated
	// total.
	OnProgress func(done, total int64)
	// OnVerify is called when the log's copy is complete.
	OnVerify func()
}

// partialName is the log's copy until the backup is complete.
const partialName = backups.LogName + ".partial"

// Create backs up a log and the application's files into an empty directory. It verifies the
// copies, writes a manifest, and only then gives the log's copy its final name. It does not copy
// the stream, because a node rebuilds that from the log.
//
// If the log's copy is readable but fails a check, Create keeps it as outlog.db.failed-verify. If
// an application's file cannot be copied, it keeps the log. In both cases it returns an error.
func Create(ctx context.Context, db *store.Engine, dir string, opts Options) (Result, error) {
	if err := backups.CheckNotBackup(db.Path()); err != nil {
		return Result{}, err
	}

	startedAt := time.Now()
	b := &writer{db: db, dir: dir, opts: opts, result: Result{Dir: dir}}
	b.chooseAppFiles()
	if err := b.write(ctx); err != nil {
		return Result{}, err
	}

	finalPath := node.DatabasePath(dir)
	contents, err := backups.ReadContents(ctx, finalPath)
	if err != nil {
		return Result{}, err
	}
	b.result.LogID = contents.LogID
	b.result.Head = contents.Head
	b.result.Seconds = time.Since(startedAt).Seconds()

	for _, name := range b.databaseNames() {
		b.result.Bytes += backups.FileSize(filepath.Join(dir, name))
	}
	return b.result, nil
}

// writer is one backup in progress.
type writer struct {
	db   *store.Engine
	dir  string
	opts Options

	appFiles       []backups.AppFile // those that exist
	missingTenants []string

	apps    []backups.App
	appsErr error // why apps is empty

	result Result
}

func (b *writer) warnf(format string, args ...any) {
	b.result.Warnings = append(b.result.Warnings, fmt.Sprintf(format, args...))
}

func (b *writer) warnOfFindings(path, findings string) {
	if findings != "" {
		b.warnf("%s is backed up despite a finding that can depend on the application: %s", path, findings)
	}
}

// chooseAppFiles leaves out the files that are missing. Unlike a regular backup, this one displaces none that has them.
func (b *writer) chooseAppFiles() {
	files, missingTenants := backups.SplitMissing(b.opts.AppFiles)
	b.missingTenants = missingTenants
	for _, tenant := range missingTenants {
		b.warnf("the backup lacks the tenant %s, whose file is missing", tenant)
	}

	for _, file := range files {
		if platform.Exists(file.Path) {
			b.appFiles = append(b.appFiles, file)
		} else {
			b.warnf("the backup lacks %s, which does not exist", file.Path)
		}
	}
}

func (b *writer) databaseNames() []string {
	names := []string{backups.LogName}
	for _, app := range b.apps {
		names = append(names, app.Name)
	}
	return names
}

func (b *writer) write(ctx context.Context) error {
	logBytes, err := backups.CopySize(ctx, b.db)
	if err != nil {
		return err
	}
	var appBytes int64
	for _, file := range b.appFiles {
		appBytes += backups.FileSize(file.Path)
	}
	if err := checkFreeSpace(b.db, b.dir, logBytes, appBytes, b.opts); err != nil {
		return err
	}

	failedCheck, err := b.copyAndVerify(ctx, logBytes)
	if err != nil {
		return b.abort(err)
	}

	finalPath := node.DatabasePath(b.dir)
	if failedCheck != nil {
		finalPath += backups.FailedSuffix
	} else if err := b.seal(ctx); err != nil {
		return b.abort(err)
	}
	if err := platform.Rename(filepath.Join(b.dir, partialName), finalPath); err != nil {
		return b.abort(err)
	}
	if err := errors.Join(platform.SyncDir(b.dir), platform.SyncDir(filepath.Dir(b.dir))); err != nil {
		return err
	}

	if failedCheck != nil {
		return fmt.Errorf("%w; it is kept as %s; `outlog verify` shows whether the database passes", failedCheck, finalPath)
	}
	if b.appsErr != nil {
		// The error is not wrapped, or the operator would get the advice for a damaged log.
		return fmt.Errorf("%s has only the log: %v", b.dir, b.appsErr)
	}
	return nil
}

// abort removes the databases that an incomplete backup has.
func (b *writer) abort(err error) error {
	b.removeAppCopies()
	_ = os.Remove(filepath.Join(b.dir, partialName))
	_ = os.Remove(filepath.Join(b.dir, backups.ManifestName))
	return fmt.Errorf("backup to %s: %w", b.dir, err)
}

func (b *writer) removeAppCopies() {
	names, _ := fs.Glob(os.DirFS(b.dir), "[1-9]*-*") // Glob fails only for an invalid pattern.
	for _, name := range names {
		_ = os.Remove(filepath.Join(b.dir, name))
	}
}

// copyAndVerify makes all copies. failedCheck is set if the log's copy is readable, but fails a check.
func (b *writer) copyAndVerify(ctx context.Context, logBytes int64) (failedCheck *backups.CheckError, err error) {
	if err := b.copyDatabases(ctx, logBytes); err != nil {
		return nil, err
	}

	verified, err := backups.VerifyLog(ctx, filepath.Join(b.dir, partialName), b.opts.Checks)
	failedCheck, hasFailed := errors.AsType[*backups.CheckError](err)
	if err != nil && !hasFailed {
		return nil, err
	}
	b.result.Checks = verified.Results
	b.warnOfFindings(b.db.Path(), verified.Findings)

	return failedCheck, copySmallFiles(b.db.Path(), b.dir)
}

// copyDatabases copies the log and then the application's files, and keeps all rows meanwhile, as a regular backup does.
func (b *writer) copyDatabases(ctx context.Context, logBytes int64) error {
	if len(b.appFiles) > 0 {
		release, err := platform.KeepRows(ctx, b.db.Path())
		if errors.Is(err, syscall.EROFS) { // No service runs there.
			release = func() {}
		} else if err != nil {
			return err
		}
		defer release()
	}

	progress := func(done int64) { b.opts.OnProgress(min(done, logBytes), logBytes) }
	if err := copyDatabase(ctx, b.db, filepath.Join(b.dir, partialName), progress); err != nil {
		return err
	}

	b.opts.OnVerify()
	if b.apps, b.appsErr = backups.CopyApps(ctx, b.appFiles, b.dir); b.appsErr != nil {
		b.removeAppCopies()
	}
	for _, app := range b.apps {
		if err := platform.SyncFile(filepath.Join(b.dir, app.Name)); err != nil {
			return err
		}
		b.result.AppFiles = append(b.result.AppFiles, app.Path)
		b.warnOfFindings(app.Path, app.Findings)
	}
	return ctx.Err()
}

func (b *writer) seal(ctx context.Context) error {
	return backups.ByHand{
		Folder:         b.dir,
		Database:       b.db.Path(),
		LogCopy:        partialName,
		Apps:           b.apps,
		MissingTenants: b.missingTenants,
	}.Seal(ctx)
}

// checkFreeSpace returns an error if a directory's disk is known to have too little space
// for the copies, or if they would stop the imports of `outlog run`.
func checkFreeSpace(db *store.Engine, dir string, logBytes, appBytes int64, opts Options) error {
	size := logBytes + appBytes
	space, err := platform.SpaceOf(dir)
	if err != nil {
		return nil // The backup may still fit.
	}
	if space.Free < size {
		return fmt.Errorf("%s has %s free, the backup needs %s", dir, human.Size(space.Free), human.Size(size))
	}
	if !opts.IsRunLog || !platform.IsSameVolume(dir, db.Path()) {
		return nil
	}

	walBytes, err := db.WALBytes()
	if err != nil {
		return err
	}
	// The stream counts towards max_disk too. If its size cannot be read, the log's own must do.
	_, streamDir := node.Options{Dir: filepath.Dir(db.Path())}.Paths()
	streamBytes, _ := platform.DiskUsage(streamDir)
	use := platform.DiskUse{LeavesHeadroom: true, MaxBytes: opts.MaxDisk, UsedBytes: logBytes + walBytes + streamBytes}
	return checkImportContinues(space, use, walBytes, size)
}

// checkImportContinues returns an error if a log would refuse new events once its disk has the copy.
func checkImportContinues(disk platform.Space, use platform.DiskUse, walBytes, copyBytes int64) error {
	after := platform.Space{Free: disk.Free - copyBytes - walBytes, Total: disk.Total}
	keptFree := after.KeptFree(use)
	if after.Free > keptFree {
		return nil
	}

	return fmt.Errorf("the log's own disk has %s free, but the backup needs %s, "+
		"and outlog stops importing when only %s are left; back up to another disk, or free some space",
		human.Size(disk.Free), human.Size(copyBytes), human.Size(keptFree+walBytes))
}

// copyDatabase copies the database to a file, and regularly passes that file's size to progress.
func copyDatabase(ctx context.Context, db *store.Engine, path string, progress func(bytes int64)) error {
	progress(0)
	done := make(chan error, 1)
	go func() { done <- db.Backup(ctx, path) }()

	ticker := time.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	for {
		select {
		case err := <-done:
			return err
		case <-ticker.C:
			if size, err := platform.DiskUsage(path); err == nil {
				progress(size)
			}
		}
	}
}

// copySmallFiles copies the files next to a log that belong in its backup.
func copySmallFiles(database, to string) error {
	paths, err := locate.FilesForBackup(filepath.Dir(database))
	if err != nil {
		return err
	}

	for _, path := range paths {
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		if err := platform.ReplaceFileDurably(filepath.Join(to, filepath.Base(path)), text); err != nil {
			return err
		}
	}

	// Without the record of a program's archive, `outlog prune` would delete a restored log's events unarchived.
	if record, _, _ := laststart.Read(database); record.Kind != laststart.OutlogRun && record.Options.Archives {
		return record.Save(filepath.Join(to, backups.LogName))
	}
	return nil
}
