package run

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"outlog/internal/base/damage"
	"outlog/internal/base/datadir"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/run/appfile"
	"outlog/internal/run/check"
	"outlog/internal/run/intake"
	"outlog/node"
)

// defaultDataDir returns the data directory for a list of application files. Each file has a
// candidate next to it. A candidate that already has a log wins, so that the order of the list does
// not matter. If none has a log, the first file's candidate is used.
func defaultDataDir(databases []string) (string, error) {
	var dirsWithLog []string
	for _, path := range databases {
		dir := platform.DataDirOf(platform.Absolute(path))
		if platform.Exists(node.DatabasePath(dir)) && !slices.Contains(dirsWithLog, dir) {
			dirsWithLog = append(dirsWithLog, dir)
		}
	}

	switch len(dirsWithLog) {
	case 0:
		// This must be the same string that the loop finds once the log exists, because a reload
		// compares the two.
		return platform.DataDirOf(platform.Absolute(databases[0])), nil
	case 1:
		return dirsWithLog[0], nil
	}
	return dirsWithLog[0], fmt.Errorf("both %s and %s hold a log; set dir to the one to use",
		relativePath(dirsWithLog[0]), relativePath(dirsWithLog[1]))
}

// warnOfSymlinks warns if the default data directory depends on a symbolic link. That directory
// lies next to the real database file, so pointing the link elsewhere would begin an empty log.
//
// If the database file itself is the link, it warns at every start. A link to a parent folder
// rarely changes, so it is reported only before the first start.
func (c *Config) warnOfSymlinks() {
	dir := realPath(c.Dir)
	isFirstStart := !platform.Exists(node.DatabasePath(c.Dir))

	for _, path := range c.Files() {
		dirNextToRealFile := realPath(realPath(path) + datadir.DirSuffix)
		if dir != dirNextToRealFile {
			continue
		}

		// A link to the file does no harm if the directory next to that link also leads to dir.
		dirNextToLink := realPath(path + datadir.DirSuffix)
		for _, link := range symlinksInPath(path) {
			dependsOnFileLink := link == path && dir != dirNextToLink
			if isFirstStart || dependsOnFileLink {
				c.warnf("database", "the data directory depends on the target of a symbolic link, "+
					"so switching that link begins an empty log at the next start; set dir to the directory to keep")
				return
			}
		}
	}
}

// symlinksInPath returns the symbolic links among a path and its parent folders. It ignores links
// in the root folder, such as /var on macOS, because they belong to the system.
func symlinksInPath(path string) (links []string) {
	for {
		parent := filepath.Dir(path)
		root := filepath.VolumeName(path) + string(filepath.Separator)
		if parent == path || parent == root {
			return links
		}

		if _, err := os.Readlink(path); err == nil {
			links = append(links, path)
		}
		path = parent
	}
}

// preflight runs the checks that must pass before the node is opened. A failed first start must not
// leave a data directory behind: other commands would find it, and it may have the wrong owner.
func (c *Config) preflight(ctx context.Context, hasChild bool) error {
	// With a child, root may use another user's log, because the start script of a container often
	// gives the whole volume to the server's user.
	if owner := otherOwnerIfRoot(node.DatabasePath(c.Dir)); owner != "" && !hasChild {
		return fmt.Errorf("the log in %s belongs to %s, who could not open the files that root would add; "+
			"run outlog as that user", c.Dir, owner)
	}
	if err := check.ArchiveWritable(c.Config); err != nil {
		return err
	}
	if err := c.refuseEmptiedLog(); err != nil {
		return err
	}
	if err := c.RefuseAbandonedLog(ctx); err != nil {
		return err
	}

	isFirstStart := !platform.Exists(node.DatabasePath(c.Dir))
	for _, path := range c.Files() {
		if err := check.FolderExists(path); err != nil {
			return err
		}
		if isFirstStart {
			if err := c.checkFileUsable(ctx, path); err != nil {
				return err
			}
		}
	}
	return nil
}

// claimRows keeps other data directories from deleting the rows that this one has yet to deliver.
func (r *Runner) claimRows() {
	config := r.currentConfig()
	hasReceiver := config.hasTargetForRows() || config.IsSite() || config.HasStream()

	// An application's folder may be read-only, and then no outlog deletes rows there.
	if err := config.claimRows(hasReceiver); err != nil {
		r.log.Debug("could not claim the application's files", "error", err)
	}
}

// checkFileUsable returns an error if the outbox table or a captured table of an application's file
// cannot be used. A missing or locked outbox table is no error, because outlog waits for it.
func (c *Config) checkFileUsable(ctx context.Context, path string) error {
	if c.ReadsOutbox(path) {
		_, err := check.FirstRows(ctx, c.Config, path)
		if err != nil && !errors.Is(err, intake.ErrAbsent) && !errors.Is(err, intake.ErrBusy) {
			return err
		}
	}

	file, err := c.NewSource(path, nil)
	if err != nil {
		return err
	}
	return validateNewTables(ctx, file, c.CapturedTables(path), nil)
}

// outboxFiles returns the absolute paths of the files whose outbox table is read.
func (c *Config) outboxFiles() (files []string) {
	for _, path := range c.Files() {
		if c.ReadsOutbox(path) {
			files = append(files, platform.Absolute(path))
		}
	}
	return files
}

// openSources prepares the import from each outbox table (an intake), from the tenants' files, and
// from the captured tables. Nothing is imported yet.
func (r *Runner) openSources(ctx context.Context) error {
	config, log := r.currentConfig(), r.opts.Logger.With("component", "intake")
	opts := intake.Options{
		From:     r.opts.From,
		Marks:    readMarks(config.Dir),
		Remove:   config.EffectiveRemoveRows(),
		Restored: r.isRestored,
		Expected: r.opts.Application != nil,
		Logger:   log,
	}
	// Marks are the rows after which `--from now` begins. If none are saved, use those that were
	// noted when the application was started.
	if opts.Marks == nil && r.opts.Application != nil {
		opts.Marks = r.opts.Application.marks
	}
	opts.MaxHeldBytes = config.MaxDisk / 2 // The other half stays free for events.
	opts.Group = intake.NewGroup(r.node.Store(), config.outboxFiles())
	r.group = opts.Group

	if config.Pattern != nil {
		r.tenants = intake.NewTenants(r.node.Store(), r.node.Log(), tenantFolder{config.Config, log, &r.appFiles}, opts)
		if err := r.tenants.Check(ctx); err != nil {
			return err
		}
	}

	var files []*appfile.File
	for _, path := range config.Files() {
		source, err := config.NewSource(path, log)
		if err != nil {
			return err
		}
		files = append(files, source)
		r.appFiles.add(source)

		if config.ReadsOutbox(path) {
			opts.Optional = config.OutboxOptional(path)
			if err := r.addIntake(ctx, source, opts); err != nil {
				return config.WithOnlyCaptureAdvice(path, err)
			}
		}

		// Running as root is common in containers, so it is only a warning.
		if owner := otherOwnerIfRoot(path); owner != "" && r.opts.Application == nil {
			command := "chown -R " + human.ShellQuote(owner) + " " + human.ShellQuote(config.Dir)
			r.log.Warn("outlog runs as root, and the application's user cannot open its log", "user", owner,
				"advice", "before you run outlog as that user: `"+command+"`")
		}
	}
	return r.openCaptures(ctx, files)
}

// addIntake creates and checks the intake for a file's outbox table.
func (r *Runner) addIntake(ctx context.Context, source *appfile.File, opts intake.Options) error {
	in, err := intake.New(r.node.Store(), r.node.Log(), source, opts)
	if err != nil {
		return err
	}
	if err := in.Check(ctx); err != nil {
		return err
	}

	r.intakes = append(r.intakes, in)
	return nil
}

// beginSources decides where each source starts. The targets must be registered. Every row
// that is committed after it returns is delivered.
func (r *Runner) beginSources(ctx context.Context) error {
	for _, in := range r.intakes {
		if err := in.Begin(ctx); err != nil {
			// The start fails, so close the files of all intakes.
			for _, opened := range r.intakes {
				err = errors.Join(err, opened.Close())
			}
			return err
		}
	}

	if err := r.beginTenants(ctx); err != nil {
		return err
	}
	for _, c := range r.captures {
		c.ScanNewTables(ctx)
	}
	for _, reason := range r.lockoutReasons(r.currentConfig()) {
		r.log.Warn(reason.Detail, "advice", reason.Advice)
	}

	r.onSourcesStarted(ctx)
	return nil
}

// onSourcesStarted does the bookkeeping that has to wait until all sources have started.
func (r *Runner) onSourcesStarted(ctx context.Context) {
	r.unlistSources(ctx)
	r.savePreconditions(ctx)
	r.addRecoveryToHistory(ctx)
	r.finishRecovery()
	r.endOverlap()
	close(r.sourcesStarted)
}

// sourceStartPoll is how often a due event checks whether the sources have begun.
const sourceStartPoll = 500 * time.Millisecond

// importWait returns 0 if all rows that the application committed up to the time `through` have
// been imported, and otherwise how soon to ask again. A delayed event is not appended before that,
// because one of those rows may cancel it.
func (r *Runner) importWait(through time.Time) time.Duration {
	select {
	case <-r.sourcesStarted:
		return r.group.ImportWait(through)
	default:
		return sourceStartPoll
	}
}

// repairEvent rebuilds a damaged event from its original row in the application's outbox table.
func (r *Runner) repairEvent(ctx context.Context, position int64) error {
	if r.stopping == nil { // The sources will not start before this read has returned.
		return damage.ErrCorruptEvent
	}

	// Until the sources have started, the log may still know a file under an earlier path.
	select {
	case <-r.sourcesStarted:
		return intake.Repair(ctx, r.node.Store(), r.allIntakes(), position)
	case <-r.stopping:
		return context.Canceled
	case <-time.After(startWaitTimeout):
		return errors.New("the application's files are not open yet")
	}
}

// unlistSources records and reports the outbox tables that the configuration no longer includes.
func (r *Runner) unlistSources(ctx context.Context) {
	dropped, _ := r.group.Unlist(ctx, r.node.Store()) // The node itself reports a log that cannot be written.
	for _, path := range dropped {
		r.log.Warn("an outbox table that was read until now is no longer configured; "+
			"new rows stay in it and are not delivered", "file", r.currentConfig().Redact(path))
	}
}

// runSources imports rows and scans tables until ctx ends.
func (r *Runner) runSources(ctx context.Context) {
	var wg sync.WaitGroup
	for _, in := range r.intakes {
		wg.Go(func() { _ = in.Run(ctx) }) // An intake reports errors through its status.
	}
	for _, c := range r.captures {
		wg.Go(func() { _ = c.Run(ctx) })
	}
	if r.tenants != nil {
		wg.Go(func() { r.tenants.Run(ctx) })
	}
	wg.Wait()
}

func (r *Runner) isClaimedByOther(file string) bool {
	return r.currentConfig().Claimant().YieldsTo(file) != ""
}
