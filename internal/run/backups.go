package run

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"sync"
	"time"
	"weak"

	"outlog/internal/admin/intakestate"
	"outlog/internal/base/retry"
	"outlog/internal/cli/locate"
	"outlog/internal/maintenance/backups"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
	"outlog/node"
	"outlog/store"
)

// appCreationTime is how long a backup waits for an application's file that is missing.
const appCreationTime = 15 * time.Second

// backupKeys has the setting of each option that a node can refuse.
var backupKeys = map[string]string{
	"Backups.Dir":  "backups.dir",
	"Backups.Cron": "backups.cron",
	"Backups.Keep": "backups.keep",
}

// checkBackups checks the settings as the node does. It does not touch the directory, whose disk may hang.
func (c *Config) checkBackups() error {
	err := node.Options{Dir: cmp.Or(c.Dir, "data"), Backups: c.Backups}.Check()
	invalid, ok := errors.AsType[*node.OptionsError](err)
	if !ok {
		return err
	}

	refusal := invalid.Refused[0]
	return c.Errorf(backupKeys[refusal.Field], "%s", refusal.Reason)
}

// backupService returns what the node's backups have besides the log.
func (r *Runner) backupService() *backups.Service {
	return &backups.Service{
		AppFiles:   r.appFilesForBackup,
		SmallFiles: func() ([]string, error) { return locate.FilesForBackup(r.currentConfig().Dir) },
		Checks:     []store.Check{intake.Check},
	}
}

// appFilesForBackup returns the listed files of the application, and then those of the tenants.
func (r *Runner) appFilesForBackup(ctx context.Context) ([]backups.AppFile, error) {
	select {
	case <-r.sourcesStarted:
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	creating, cancel := context.WithTimeout(ctx, appCreationTime)
	defer cancel()

	config := r.currentConfig()
	for _, path := range config.Files() {
		// At the first start, the application may be about to create its file.
		for backups.FileSize(path) == 0 && retry.Sleep(creating, 100*time.Millisecond) {
		}
		if backups.FileSize(path) == 0 {
			return nil, backups.WithAdvice(fmt.Errorf("%s is missing or empty", path), "start the application, or restore its file")
		}
	}
	return config.appFiles(ctx, r.node.Store(), r.copyAppFile)
}

// AppFilesForCommand returns the application's files for `outlog backup`, which runs next to the service.
func (c *Config) AppFilesForCommand(ctx context.Context, db *store.Engine) ([]backups.AppFile, error) {
	return c.appFiles(ctx, db, func(ctx context.Context, path, to string) error {
		file, err := appfile.New(appfile.Options{Path: path, AllowNetworkFS: c.AllowNetworkFS, Trim: true})
		if err != nil {
			return err
		}
		return errors.Join(adviseIfNeverIdle(file.CopyTo(ctx, to)), file.Close())
	})
}

// appFiles returns the listed files of the application, and then the tenants. A tenant of the log whose file is gone has
// no path.
func (c *Config) appFiles(
	ctx context.Context, db *store.Engine, copyFile func(ctx context.Context, path, to string) error,
) (files []backups.AppFile, err error) {
	add := func(path, tenant string) {
		files = append(files, backups.AppFile{
			Path:   path,
			Tenant: tenant,
			Table:  cmp.Or(c.Table, intakestate.DefaultTable),
			CopyTo: func(ctx context.Context, to string) error { return copyFile(ctx, path, to) },
		})
	}

	for _, path := range c.Files() {
		add(path, "")
	}
	if c.Pattern == nil {
		return files, nil
	}

	known, err := intake.ListTenants(ctx, db)
	if err != nil {
		return nil, err
	}
	paths, err := c.TenantFiles()
	if err != nil {
		return nil, err
	}

	for _, tenant := range slices.Sorted(maps.Keys(paths)) {
		add(paths[tenant], tenant)
	}
	for _, tenant := range known {
		if paths[tenant.Name] == "" {
			add("", tenant.Name)
		}
	}
	return files, nil
}

// copyAppFile copies an application's file. It uses the File that imports from it, which has seen its locks.
func (r *Runner) copyAppFile(ctx context.Context, path, to string) error {
	file, err := r.currentConfig().NewSource(path, nil)
	if err != nil {
		return err
	}
	if importing := r.appFiles.find(file.Name()); importing != nil {
		file = importing
	}

	return adviseIfNeverIdle(file.CopyTo(ctx, to))
}

func adviseIfNeverIdle(err error) error {
	if errors.Is(err, appfile.ErrNeverIdle) {
		return backups.WithAdvice(err, "switch that file to PRAGMA journal_mode = wal, which can be copied during writes")
	}
	return err
}

// appFileIndex has the latest File of each path. It keeps none of them alive, because tenants come and go.
type appFileIndex struct{ byName sync.Map }

func (x *appFileIndex) add(file *appfile.File) {
	name, pointer := file.Name(), weak.Make(file)
	x.byName.Store(name, pointer)
	runtime.AddCleanup(file, func(name string) { x.byName.CompareAndDelete(name, pointer) }, name)
}

func (x *appFileIndex) find(name string) *appfile.File {
	pointer, found := x.byName.Load(name)
	if !found {
		return nil
	}
	return pointer.(weak.Pointer[appfile.File]).Value()
}
