package backups

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"outlog/internal/base/platform"
)

// ByHand is a backup of `outlog backup`. Its folder has all files already.
type ByHand struct {
	Folder   string
	Database string // the original log
	LogCopy  string // the copy's name in Folder, until it becomes LogName

	Apps           []App
	MissingTenants []string
}

// Seal syncs the backup, and writes a manifest like that of a regular one.
func (b ByHand) Seal(ctx context.Context) error {
	contents, err := ReadContents(ctx, filepath.Join(b.Folder, b.LogCopy))
	if err != nil {
		return err
	}
	origin, err := originOf(platform.RealPath(b.Database), contents.LogID)
	if err != nil {
		return err
	}

	entries, err := os.ReadDir(b.Folder)
	if err != nil {
		return err
	}
	files := map[string]string{LogName: b.LogCopy}
	for _, entry := range entries {
		if entry.Name() != b.LogCopy && entry.Type().IsRegular() {
			files[entry.Name()] = entry.Name()
		}
	}

	m := Manifest{
		Origin:         origin,
		Progress:       contents.Progress,
		IsMirror:       contents.IsMirror,
		HasDataDir:     filepath.Base(b.Database) == LogName,
		At:             time.Now().UTC(),
		Apps:           b.Apps,
		MissingTenants: b.MissingTenants,
	}
	return m.seal(ctx, b.Folder, files)
}

// HasBecomeDataDir reports whether a folder is no regular backup, and has a log that has run. The copy of
// `outlog backup` may be used as a data directory, and its manifest then describes nothing any more.
func HasBecomeDataDir(folder string) bool {
	return !HasBackupName(folder) && platform.JournalFormat(filepath.Join(folder, LogName)) > platform.RollbackJournal
}
