package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/base/sqlcode"
	"outlog/internal/base/sqlitefile"
	"outlog/internal/maintenance/backups"
	"outlog/node"
)

// source is the copy that is restored.
type source struct {
	file   string // the database
	info   fs.FileInfo
	folder string // "" if the user has named a database file
	backups.Contents

	manifest *backups.Manifest  // nil for a database file, a data directory, and an old copy of `outlog backup`
	siblings []backups.Manifest // the other backups in the same directory

	replica *replicaSource // nil unless the copy is downloaded
}

func (s source) isReplica() bool { return s.replica != nil }

func (s source) path() string {
	if s.isReplica() {
		return s.replica.address.String()
	}
	return cmp.Or(s.folder, s.file)
}

// id identifies the copy, wherever its disk is mounted.
func (s source) id() string {
	if s.isReplica() {
		return fmt.Sprintln(s.path(), s.replica.generation.At.Unix())
	}
	return fmt.Sprintln(filepath.Base(s.path()), s.info.Size(), s.LogID, s.Head)
}

// time returns a time at which the original is known to have had the copy's state.
func (s source) time() time.Time {
	if s.manifest != nil {
		return s.manifest.At
	}
	return cmp.Or(s.LastEventAt, s.CreatedAt)
}

// chooseSource returns the copy that the user's path means. It reports the backups that it skips to out.
func chooseSource(ctx context.Context, path string, out io.Writer) (s source, err error) {
	path = platform.Absolute(path)
	info, err := os.Stat(path)
	if err != nil {
		return source{}, err
	}

	if info.IsDir() {
		s, err = chooseFolder(ctx, path, out)
	} else {
		s.file = path
		err = checkSumOfFile(ctx, path)
	}
	if err != nil {
		return source{}, err
	}

	if s.folder != "" {
		s.siblings = listSiblings(ctx, s.folder)
	}
	err = s.read(ctx)
	return s, err
}

// checkSumOfFile refuses a file of a backup that has changed. Any other file has no sum.
func checkSumOfFile(ctx context.Context, path string) error {
	manifest, _ := backups.ReadManifest(filepath.Dir(path))
	if manifest.Sums[filepath.Base(path)] == "" {
		return nil
	}
	if err := manifest.CheckSum(ctx, filepath.Base(path)); err != nil {
		return fmt.Errorf("%w; if you have no better copy, restore a copy of it from another folder", err)
	}
	return nil
}

// listSiblings returns the other backups next to a folder, including those of `outlog backup`. It leaves out what it
// cannot read, because they only add to what is said and skipped.
func listSiblings(ctx context.Context, folder string) []backups.Manifest {
	dir := filepath.Dir(folder)
	siblings, _, _ := backups.List(dir)

	for _, name := range manualBackups(dir) {
		path := filepath.Join(dir, name)
		if contents, err := backups.ReadContents(ctx, node.DatabasePath(path)); err == nil {
			siblings = append(siblings, describeManual(path, contents))
		}
	}
	return slices.DeleteFunc(siblings, func(other backups.Manifest) bool { return other.Path == folder })
}

// manualBackups returns the names of a directory's folders that have a log, but were not made by a node.
func manualBackups(dir string) (names []string) {
	logs, _ := fs.Glob(os.DirFS(dir), "*/"+backups.LogName) // Glob fails only for an invalid pattern.
	for _, log := range logs {
		if name := filepath.Dir(log); !backups.HasBackupName(name) {
			names = append(names, name)
		}
	}
	return names
}

// describeManual returns what is known of a backup without a manifest.
func describeManual(folder string, c backups.Contents) backups.Manifest {
	origin := backups.Origin{LogID: c.LogID, Database: node.DatabasePath(folder)}
	return backups.Manifest{Path: folder, Origin: origin, Progress: c.Progress, IsMirror: c.IsMirror}
}

// chooseFolder returns the backup that a folder is, or else the newest sound one that it has.
func chooseFolder(ctx context.Context, dir string, out io.Writer) (source, error) {
	manifest, err := backups.ReadManifest(dir)
	switch {
	case err == nil:
		return sourceOf(manifest), manifest.CheckSums(ctx)
	case !errors.Is(err, fs.ErrNotExist):
		return source{}, err
	case backups.HasBackupName(dir):
		return source{}, fmt.Errorf("the backup is incomplete: %w", err)
	case platform.Exists(node.DatabasePath(dir)): // It is a data directory, or an old copy of `outlog backup`.
		return source{file: node.DatabasePath(dir), folder: dir}, nil
	}
	return chooseNewest(ctx, dir, out)
}

func chooseNewest(ctx context.Context, dir string, out io.Writer) (source, error) {
	all, unreadable, err := backups.List(dir)
	if err != nil {
		return source{}, err
	}
	// A backup that this user may not read is not damaged, and may be the right one.
	if err := errors.Join(unreadable...); errors.Is(err, fs.ErrPermission) {
		return source{}, fmt.Errorf("%s has backups that this user may not read; run this as their owner or as root, or name one", dir)
	}
	if err := checkOneLog(dir, all); err != nil {
		return source{}, err
	}

	for _, err := range unreadable {
		fmt.Fprintln(out, "Skipping a damaged backup:", human.Printable(err.Error()))
	}
	for _, manifest := range all {
		err := manifest.CheckSums(ctx)
		if err == nil {
			return sourceOf(manifest), nil
		}
		if ctx.Err() != nil || errors.Is(err, fs.ErrPermission) {
			return source{}, err
		}
		fmt.Fprintln(out, "Skipping a damaged backup:", human.Printable(err.Error()))
	}
	return source{}, noBackupError(dir)
}

func sourceOf(manifest backups.Manifest) source {
	return source{file: node.DatabasePath(manifest.Path), folder: manifest.Path, manifest: &manifest}
}

// checkOneLog refuses a directory with the backups of several logs. The newest may be of another node, or of an
// empty log that was started by mistake.
func checkOneLog(dir string, newestFirst []backups.Manifest) error {
	type log struct {
		id, database string
		isMirror     bool
	}

	isListed := map[log]bool{}
	var lines []string
	for _, m := range newestFirst {
		key := log{m.LogID, m.Database, m.IsMirror}
		if isListed[key] {
			continue
		}
		isListed[key] = true

		of := "of "
		if m.IsMirror {
			of = "of the mirror "
		}
		size, _ := platform.DiskUsage(m.Path)
		lines = append(lines, human.Printable(fmt.Sprintf("%s (%s, %s, up to position %d, %s)",
			m.Path, formatTime(m.At), human.Size(size), m.Head, of+m.Database)))
	}

	if len(lines) <= 1 {
		return nil
	}
	return &SeveralLogsError{Dir: dir, Newest: lines}
}

// SeveralLogsError is returned for a directory from which the user must choose a backup.
type SeveralLogsError struct {
	Dir    string
	Newest []string // It describes the newest backup of each log.
}

func (e *SeveralLogsError) Error() string {
	return e.Dir + " has backups of several logs; name the one to restore"
}

// noBackupError names what a directory has instead of a backup of a node.
func noBackupError(dir string) error {
	if failed := node.DatabasePath(dir) + backups.FailedSuffix; platform.Exists(failed) {
		return fmt.Errorf("%s has only a copy that has failed its checks; if you have no better one, restore %s", dir, failed)
	}

	if names := manualBackups(dir); len(names) > 0 {
		return fmt.Errorf("%s has no sound backup that outlog has made by itself; name one of its folders: %s",
			dir, strings.Join(names, ", "))
	}
	return fmt.Errorf("%s has no sound backup; check that its disk is mounted, or name a database file", dir)
}

// read finds out what the copy's database has.
func (s *source) read(ctx context.Context) (err error) {
	if s.info, err = os.Stat(s.file); err != nil {
		return err
	}
	if !s.info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a file", s.file)
	}

	// A node's own backups never change, and a tool that uploads them may have them open.
	if !backups.HasBackupName(s.folder) && sqlitefile.IsInUse(platform.Resolve(s.file)) {
		return fmt.Errorf("%s is in use, so a copy of it could be corrupt; stop the program that has it open, "+
			"or restore a backup of it", s.file)
	}

	if s.Contents, err = backups.ReadContents(ctx, s.file); err != nil {
		return fmt.Errorf("%s is damaged, or is not an SQLite file: %w", s.file, ofCopy(err))
	}
	if len(s.Tables) == 0 {
		return fmt.Errorf("%s is empty", s.file)
	}
	return nil
}

// ofCopy keeps the damage of a copy from counting as that of the log, for which the commands have other advice.
func ofCopy(err error) error {
	if !sqlcode.IsDamaged(err) {
		return err
	}
	return fmt.Errorf("%v; restore another copy, such as an earlier state of the replica with --at", err)
}

// isLastResort reports whether the user has named a copy that is known to fail its checks.
func (s source) isLastResort() bool { return strings.HasSuffix(s.file, backups.FailedSuffix) }

// laterSibling returns the other backup with the latest events, if it has events that the copy lacks.
func (s source) laterSibling() (latest backups.Manifest, found bool) {
	own := describeManual(s.folder, s.Contents)
	if s.manifest != nil {
		own = *s.manifest
	}

	for _, other := range s.siblings {
		if !hasLaterEvents(other, own) {
			continue
		}
		if !found || hasLaterEvents(other, latest) {
			latest, found = other, true
		}
	}
	return latest, found
}

// siblingWithFormerFile returns the newest earlier backup of a file whose place another file has taken in the copy.
func (s source) siblingWithFormerFile() (sibling backups.Manifest, file backups.App, found bool) {
	for _, other := range s.siblings {
		if s.manifest == nil || other.Origin != s.manifest.Origin || other.Order > s.manifest.Order {
			continue
		}
		if replaced := other.ReplacedFiles(*s.manifest); len(replaced) > 0 {
			return other, replaced[0], true
		}
	}
	return backups.Manifest{}, backups.App{}, false
}

// hasLaterEvents compares two backups of one log or one place. Positions decide where they can, because clocks
// may be wrong.
func hasLaterEvents(a, b backups.Manifest) bool {
	isNewer := a.LastEventAt.After(b.LastEventAt)
	switch {
	case a.IsMirror != b.IsMirror:
		return false
	case a.Origin == b.Origin:
		return a.Head > b.Head
	case a.LogID == b.LogID:
		return a.Head > b.Head || isNewer
	}
	return a.Database == b.Database && isNewer
}

func formatTime(t time.Time) string { return t.Local().Format("2006-01-02 15:04:05 MST") }
