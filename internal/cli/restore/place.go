package restore

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
	"outlog/internal/maintenance/backups"
	"outlog/internal/maintenance/replica"
	"outlog/node"
)

// place is where the log goes.
type place struct {
	dataDir  string // "" for a Go program with a DB
	database string // its real path
	stream   string
}

func (p place) folder() string { return filepath.Dir(p.database) }

// findPlace works out whether the target is a Dir or a DB, also on a machine that has neither yet. manifest may
// be nil.
func findPlace(opts Options, isForRun bool, manifest *backups.Manifest) (place, error) {
	target := platform.Absolute(opts.Target)

	var nodeOpts node.Options
	switch {
	case opts.Config != nil && opts.Config.Dir != "":
		nodeOpts.Dir = platform.Absolute(opts.Config.Dir)
	case !meansFile(target, manifest):
		nodeOpts.Dir = target
	case filepath.Base(target) == backups.LogName:
		nodeOpts.Dir = filepath.Dir(target)
	case isForRun:
		nodeOpts.Dir = platform.DataDirOf(target)
	default:
		nodeOpts.DB = target
	}

	database, stream := nodeOpts.Paths()
	p := place{dataDir: nodeOpts.Dir, database: platform.Resolve(database), stream: platform.Resolve(stream)}
	if _, err := backups.ReadManifest(p.folder()); err == nil {
		return place{}, fmt.Errorf("%s is a backup; restore to another directory", p.folder())
	}
	return p, nil
}

// findExistingLog returns the place of the target's log, of whichever kind that is. A log that cannot be read exists
// too. Without a log, the place is that of a Go program, unless there are settings; it is zero if there is none.
func findExistingLog(ctx context.Context, opts Options) (p place, exists bool) {
	for _, isForRun := range []bool{true, false} {
		p, _ = findPlace(opts, isForRun, nil) // The restore itself reports why there is no place.
		if p.database == "" || replica.IsEmpty(p.database) {
			continue
		}
		if log := readOldLog(ctx, p.database); log.HasLog() || log.readErr != nil {
			return p, true
		}
	}
	return p, false
}

// meansFile reports whether a path names a database, and not a data directory. If the path does not exist, the
// original's name decides, and then the extension.
func meansFile(path string, manifest *backups.Manifest) bool {
	if info, err := os.Stat(path); err == nil {
		return !info.IsDir()
	}

	if manifest != nil {
		name := filepath.Base(path)
		if manifest.HasDataDir && name == filepath.Base(filepath.Dir(manifest.Database)) {
			return false
		}
		if name == filepath.Base(manifest.Database) {
			return true
		}
	}
	return slices.Contains([]string{".db", ".db3", ".sqlite", ".sqlite3"}, strings.ToLower(filepath.Ext(path)))
}

// isOriginalPlace reports whether the log is known to return to the path that it had.
func (r *restorer) isOriginalPlace() bool {
	return r.source.manifest != nil && r.source.manifest.Database == r.place.database
}

// listedFiles returns the real paths of the application's files at this place, without the tenants.
func (r *restorer) listedFiles() (paths []string) {
	for _, path := range r.listedPaths() {
		paths = append(paths, platform.RealPath(path))
	}
	return paths
}

// listedPaths is like listedFiles, but does not follow links.
func (r *restorer) listedPaths() []string {
	if r.opts.Config != nil {
		return r.opts.Config.Files
	}
	if path, isNextToFile := strings.CutSuffix(r.place.dataDir, datadir.DirSuffix); isNextToFile {
		return []string{path}
	}
	return nil
}

// placeApps decides where each of the backup's application files goes. Only at the original place does it follow
// the backup's own paths, so that a rehearsal cannot reach the real files.
func (r *restorer) placeApps() ([]app, error) {
	if r.source.isReplica() {
		return r.source.replica.apps, nil
	}
	manifest := r.source.manifest
	if manifest == nil {
		return nil, nil
	}

	var apps []app
	isTaken := map[string]bool{}
	for _, original := range manifest.Apps {
		path := r.configuredPath(*manifest, original)
		if path == "" && r.isOriginalPlace() {
			path = original.Path
		}
		if path == "" || isTaken[path] {
			return nil, fmt.Errorf("the backup has %s, and the settings for %s name no place for it; "+
				"list it in `database` under the same file name, and give those settings with --file, or restore only %s",
				original.Path, r.place.dataDir, r.source.file)
		}
		isTaken[path] = true

		// Elsewhere, the copy lacks the folders that may have hidden the original.
		mode := os.FileMode(0o600)
		if path == original.Path {
			mode = original.Mode
		}
		apps = append(apps, app{
			copy:     filepath.Join(manifest.Path, original.Name),
			path:     path,
			table:    original.Table,
			mode:     mode,
			isTenant: original.Tenant != "",
			copiedAt: manifest.At,
		})
	}
	return apps, nil
}

// configuredPath returns the path that the settings give to a file of the backup, or "".
func (r *restorer) configuredPath(manifest backups.Manifest, original backups.App) string {
	if original.Tenant != "" {
		config := r.opts.Config
		if config == nil || config.Tenants == nil || !filepath.IsLocal("tenant"+original.Tenant) {
			return ""
		}
		return platform.Resolve(config.Tenants.PathOf(original.Tenant))
	}

	listed := r.listedFiles()
	isAnother := func(other backups.App) bool { return other.Tenant == "" && other.Name != original.Name }
	if len(listed) == 1 && !slices.ContainsFunc(manifest.Apps, isAnother) {
		return listed[0]
	}
	return bestMatch(original.Path, listed)
}

// bestMatch returns the candidate whose path ends in the most segments of path, or "" if no single one does.
func bestMatch(path string, candidates []string) (best string) {
	bestCount := 0
	for _, candidate := range candidates {
		count := commonLastSegments(path, candidate)
		if count == bestCount {
			best = ""
		}
		if count > bestCount {
			best, bestCount = candidate, count
		}
	}
	return best
}

func commonLastSegments(a, b string) (count int) {
	for filepath.Base(a) == filepath.Base(b) {
		count++
		if a == filepath.Dir(a) || b == filepath.Dir(b) {
			break
		}
		a, b = filepath.Dir(a), filepath.Dir(b)
	}
	return count
}
