package restore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"outlog/internal/base/datadir"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/base/sqlitefile"
	"outlog/internal/maintenance/backups"
)

// plan is the content of the marker that stops every start. All its files are staged and synced before it is
// stored, so a swap is finished exactly when its staged file is gone.
type plan struct {
	Source    string    `json:"source,omitempty"`
	SourceID  string    `json:"source_id,omitempty"`
	StartedAt time.Time `json:"started_at,omitzero"`
	Swaps     []swap    `json:"swaps,omitempty"` // empty while the files are staged
	Advice    []string  `json:"advice,omitempty"`
}

// swap replaces a file with its staged copy.
type swap struct {
	// Path is stored relative to the log's folder, because another container may mount the volume elsewhere.
	Path   string   `json:"path"`
	Others []string `json:"others,omitempty"` // the names in the same folder that are moved aside with it
	Stamp  string   `json:"stamp,omitempty"`  // of the old file that the user has agreed to replace

	IsDatabase bool   `json:"database,omitempty"`
	Table      string `json:"table,omitempty"`  // set only for an application's file
	IsHidden   bool   `json:"hidden,omitempty"` // The folder of the old files must not match a pattern of tenants.
}

func (s swap) isLog() bool { return s.IsDatabase && s.Table == "" }

func (p plan) save(database string) error {
	p.Swaps = slices.Clone(p.Swaps)
	for i, s := range p.Swaps {
		if relative, err := filepath.Rel(filepath.Dir(database), s.Path); err == nil {
			p.Swaps[i].Path = relative
		}
	}

	text, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return platform.ReplaceFileDurably(backups.RestoringPath(database), text)
}

// readPlan returns the plan of an interrupted restore, or the zero value.
func readPlan(database string) (p plan, err error) {
	marker := backups.RestoringPath(database)
	text, err := os.ReadFile(marker)
	if errors.Is(err, fs.ErrNotExist) {
		return plan{}, nil
	}
	if err != nil {
		return plan{}, err
	}
	if err := json.Unmarshal(text, &p); err != nil {
		return plan{}, fmt.Errorf("%s is damaged; delete it, and restore again with --app replace: %w", marker, err)
	}

	for i, s := range p.Swaps {
		if !filepath.IsAbs(s.Path) {
			p.Swaps[i].Path = filepath.Join(filepath.Dir(database), s.Path)
		}
	}
	return p, nil
}

// resume finishes the plan of an interrupted run.
func (r *restorer) resume(ctx context.Context, earlier plan) (err error) {
	r.printf("The restore of %s was interrupted. This command finishes it.\n", human.Printable(earlier.Source))
	r.plan = plan{Source: earlier.Source, StartedAt: earlier.StartedAt, Advice: earlier.Advice}
	r.stagedAt = time.Now()

	var unwanted []string
	for _, s := range earlier.Swaps {
		staged := stagedPath(s.Path)
		if !platform.Exists(staged) && !platform.Exists(s.Path) {
			return fmt.Errorf("the prepared copy of %s is gone; delete %s, and restore again with --app replace",
				s.Path, backups.RestoringPath(r.place.database))
		}
		if !platform.Exists(staged) {
			continue
		}

		isWanted, err := r.reconsider(ctx, &s)
		if err != nil {
			return err
		}
		if isWanted {
			r.plan.Swaps = append(r.plan.Swaps, s)
		} else {
			unwanted = append(unwanted, staged)
		}
	}

	if !r.opts.Confirm() {
		return errDeclined
	}
	if err := r.watchUnused(ctx, r.plan.Swaps); err != nil {
		return err
	}
	for _, staged := range unwanted {
		removeDatabase(staged)
	}
	if err := r.exchange(earlier.Swaps); err != nil {
		return err
	}

	if r.source.id() != earlier.SourceID {
		return fmt.Errorf("that has finished the restore of %s; run this command again to restore %s", earlier.Source, r.source.path())
	}
	return nil
}

// reconsider says what an unfinished swap will do. If the application has created or changed its file since the
// interruption, the user must choose again.
func (r *restorer) reconsider(ctx context.Context, s *swap) (isWanted bool, err error) {
	if !s.IsDatabase {
		return true, nil
	}

	stamp := sqlitefile.ReadStamp(s.Path).Text()
	hasChanged := stamp != s.Stamp && platform.Exists(s.Path)
	s.Stamp = stamp
	if !hasChanged || s.isLog() {
		r.printf("%s is restored.", human.Printable(s.Path))
		return true, nil
	}

	chosen, err := r.chooseApps(ctx, []app{{copy: stagedPath(s.Path), path: s.Path, table: s.Table, copiedAt: r.source.time()}})
	return len(chosen) > 0, err
}

// exchange moves the old files aside and the staged ones in, and removes the marker. allSwaps includes those that an
// interrupted run has made.
func (r *restorer) exchange(allSwaps []swap) error {
	for _, s := range r.plan.Swaps {
		if err := r.swapIn(s); err != nil {
			return fmt.Errorf("the restore has not finished, so nothing can start; remove the cause, and repeat this command: %w", err)
		}
	}

	if err := backups.MarkRestored(r.place.database); err != nil {
		return err
	}
	if slices.ContainsFunc(allSwaps, swap.isLog) {
		if err := backups.MarkUnstarted(r.place.database); err != nil {
			return err
		}
	}
	if r.isOriginalPlace() && backups.HasBackupName(r.source.folder) {
		if err := backups.RecordRestored(r.place.database, *r.source.manifest); err != nil {
			return err
		}
	}
	if err := os.Remove(backups.RestoringPath(r.place.database)); err != nil {
		return err
	}
	if err := platform.SyncDir(r.place.folder()); err != nil {
		return err
	}

	r.printResult(r.existingAsides(allSwaps))
	return nil
}

// swapIn makes one swap, or the rest of an interrupted one.
func (r *restorer) swapIn(s swap) error {
	folder := filepath.Dir(s.Path)
	if oldNames := s.oldNames(); len(oldNames) > 0 {
		aside, err := r.asideFor(s, oldNames)
		if err != nil {
			return err
		}
		if err := r.moveAside(folder, oldNames, aside); err != nil {
			return err
		}
	}

	if err := platform.Failpoint(r.opts.failpoint, "restore.before-rename"); err != nil {
		return err
	}
	if err := platform.Rename(stagedPath(s.Path), s.Path); err != nil {
		return err
	}
	return platform.SyncDir(folder)
}

// oldNames returns the files that are to be moved aside, and exist. The database is the first, because SQLite
// would open it without its -wal, and not notice.
func (s swap) oldNames() []string {
	name := filepath.Base(s.Path)
	names := []string{name}
	if s.IsDatabase {
		for _, suffix := range companionSuffixes {
			names = append(names, name+suffix)
		}
		names = append(names, platform.LitestreamFolder(name)) // It describes the old file's replica.
	}
	for _, other := range s.Others {
		names = append(names, filepath.Base(other))
	}

	return slices.DeleteFunc(names, func(name string) bool {
		_, err := os.Lstat(filepath.Join(filepath.Dir(s.Path), name))
		return err != nil
	})
}

// asideFor returns the folder for a swap's old files, and creates it if necessary. After an interruption that is
// the same folder, so that a database and its -wal stay together, unless a new file has taken the place meanwhile.
func (r *restorer) asideFor(s swap, oldNames []string) (string, error) {
	aside := r.asidePath(s, 1)
	isTaken := func(name string) bool { return platform.Exists(filepath.Join(aside, name)) }
	for n := 2; slices.ContainsFunc(oldNames, isTaken); n++ {
		aside = r.asidePath(s, n)
	}

	if platform.Exists(aside) {
		return aside, nil
	}
	return aside, makeFolderLike(aside, 0o700, r.ownerFor(s.Path))
}

// asidePath returns the path of the nth folder for a swap's old files.
func (r *restorer) asidePath(s swap, n int) string {
	prefix := s.Path
	switch {
	case s.IsHidden:
		prefix = filepath.Join(filepath.Dir(s.Path), "."+filepath.Base(s.Path))
	case !s.IsDatabase && filepath.Dir(s.Path) == r.place.folder():
		prefix = r.place.database // The old log's folder is then a whole data directory.
	}

	path := datadir.RestoreAside.Of(prefix) + r.plan.StartedAt.Format("20060102T150405Z")
	if n == 1 {
		return path
	}
	return fmt.Sprint(path, "-", n)
}

// existingAsides returns the folders that have the old files of the swaps.
func (r *restorer) existingAsides(swaps []swap) (asides []string) {
	for _, s := range swaps {
		for n := 1; platform.Exists(r.asidePath(s, n)); n++ {
			asides = append(asides, r.asidePath(s, n))
		}
	}
	slices.Sort(asides)
	return slices.Compact(asides)
}

func (r *restorer) moveAside(folder string, names []string, aside string) error {
	for _, name := range names {
		if err := platform.Rename(filepath.Join(folder, name), filepath.Join(aside, name)); err != nil {
			return err
		}
		if err := platform.Failpoint(r.opts.failpoint, "restore.after-move"); err != nil {
			return err
		}
	}
	return errors.Join(platform.SyncDir(aside), platform.SyncDir(folder))
}
