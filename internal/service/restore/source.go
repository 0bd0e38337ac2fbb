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
	"outlog/internal/maintenance/backups"
	"outlog/internal/source/appfile"
	"outlog/node"
)

// source is the copy that is restored.
type source struct {
	file   string // the database
	info   fs.FileInfo
	folder string // "" if the user has named a database file
	backups.Contents

	manifest *backups.Manifest  // nil unless a node has made the backup by itself
	siblings []backups.Manifest // the other backups in the same directory
}

func (s source) path() string { return cmp.Or(s.folder, s.file) }

// id identifies the copy, wherever its disk is mounted.
func (s source) id() string {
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

	s.file = path
	if info.IsDir() {
		if s, err = chooseFolder(ctx, path, out); err != nil {
			return source{}, err
		}
	}
	return s, s.read(ctx)
}

// chooseFolder returns the backup that a folder is, or else the newest sound one that it has.
func chooseFolder(ctx context.Context, dir string, out io.Writer) (source, error) {
	manifest, err := backups.ReadManifest(dir)
	switch {
	case err == nil:
		siblings, _, _ := backups.List(filepath.Dir(dir)) // They only add to what is said and skipped.
		return sourceOf(manifest, siblings), manifest.CheckSums(ctx)
	case !errors.Is(err, fs.ErrNotExist):
		return source{}, err
	case backups.HasBackupName(dir):
		return source{}, fmt.Errorf("the backup is incomplete: %w", err)
	case platform.Exists(node.DatabasePath(dir)): // `outlog backup` has made it, or it is a data directory.
		return source{file: node.DatabasePath(dir), folder: dir}, nil
	}
	return chooseNewest(ctx, dir, out)
}

func chooseNewest(ctx context.Context, dir string, out io.Writer) (source, error) {
	all, unreadable, err := backups.List(dir)
	if err != nil {
		return source{}, err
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
			return sourceOf(manifest, all), nil
		}
		if ctx.Err() != nil {
			return source{}, ctx.Err()
		}
		fmt.Fprintln(out, "Skipping a damaged backup:", human.Printable(err.Error()))
	}
	return source{}, noBackupError(dir)
}

func sourceOf(manifest backups.Manifest, all []backups.Manifest) source {
	isChosen := func(other backups.Manifest) bool { return other.Path == manifest.Path }
	return source{
		file:     node.DatabasePath(manifest.Path),
		folder:   manifest.Path,
		manifest: &manifest,
		siblings: slices.DeleteFunc(slices.Clone(all), isChosen),
	}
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

	logs, _ := fs.Glob(os.DirFS(dir), "*/"+backups.LogName) // Glob fails only for an invalid pattern.
	var names []string
	for _, log := range logs {
		if name := filepath.Dir(log); !backups.HasBackupName(name) {
			names = append(names, name)
		}
	}
	if len(names) > 0 {
		return fmt.Errorf("%s has no sound backup that outlog has made by itself; name one of its folders: %s",
			dir, strings.Join(names, ", "))
	}
	return fmt.Errorf("%s has no sound backup", dir)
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
	if s.manifest == nil && appfile.IsInUse(platform.Resolve(s.file)) {
		return fmt.Errorf("%s is in use, so a copy of it could be corrupt; stop the program that has it open, "+
			"or restore a backup of it", s.file)
	}

	if s.Contents, err = backups.ReadContents(ctx, s.file); err != nil {
		return fmt.Errorf("%s is damaged, or is not an SQLite file: %w", s.file, err)
	}
	if len(s.Tables) == 0 {
		return fmt.Errorf("%s is empty", s.file)
	}
	return nil
}

// isLastResort reports whether the user has named a copy that is known to fail its checks.
func (s source) isLastResort() bool { return strings.HasSuffix(s.file, backups.FailedSuffix) }

// laterSibling returns the other backup with the latest events, if it has events that the copy lacks.
func (s source) laterSibling() (latest backups.Manifest, found bool) {
	for _, other := range s.siblings {
		if !hasLaterEvents(other, *s.manifest) {
			continue
		}
		if !found || hasLaterEvents(other, latest) {
			latest, found = other, true
		}
	}
	return latest, found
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
