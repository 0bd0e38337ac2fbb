package restore

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/maintenance/backups"
)

// companionSuffixes name the files that SQLite keeps next to a database.
var companionSuffixes = []string{"-wal", "-shm", "-journal"}

// stagedPath returns where the copy for a place is prepared. It is hidden, so that no pattern of tenants matches it.
func stagedPath(path string) string {
	return filepath.Join(filepath.Dir(path), "."+filepath.Base(path)+".restored")
}

// stage copies a file next to its place, lets prepare change and verify the copy, and adds the swap to the plan.
// mode applies if the place has no file. prepare may be nil.
func (r *restorer) stage(ctx context.Context, from string, s swap, mode fs.FileMode, prepare func(staged string) error) error {
	if err := s.checkReplaceable(); err != nil {
		return err
	}
	r.stagedAt = time.Now()
	r.plan.Swaps = append(r.plan.Swaps, s)

	staged := stagedPath(s.Path)
	removeDatabase(staged)
	if err := r.bring(ctx, from, staged); err != nil {
		return err
	}
	if prepare != nil {
		if err := prepare(staged); err != nil {
			return fmt.Errorf("%s cannot be restored: %w", from, ofCopy(err))
		}
	}

	if old, err := os.Stat(s.Path); err == nil {
		mode = old.Mode().Perm()
	}
	if err := chownLike(staged, r.ownerFor(s.Path)); err != nil {
		return err
	}
	_ = os.Chmod(staged, mode|0o600) // Some file systems have no modes.
	return errors.Join(platform.SyncFile(staged), platform.SyncDir(filepath.Dir(staged)))
}

// bring copies a file of the source. It moves a download if it can, so that the disk needs no space for two.
func (r *restorer) bring(ctx context.Context, from, to string) error {
	if r.source.isReplica() && platform.Rename(from, to) == nil {
		return nil
	}

	if err := checkSpace(filepath.Dir(to), backups.FileSize(from)); err != nil {
		return err
	}
	return copyWithJournal(ctx, platform.Resolve(from), to)
}

func checkSpace(dir string, size int64) error {
	disk, err := platform.SpaceOf(dir)
	if err != nil {
		return nil // The copy may still fit.
	}
	if needed := size + disk.Headroom(); disk.Free < needed {
		return fmt.Errorf("%s has %s free, but the restore needs %s more, because it keeps the old files; "+
			"free some space, or move them to another disk", dir, human.Size(disk.Free), human.Size(needed-disk.Free))
	}
	return nil
}

// copyWithJournal copies a file together with its -wal or -journal, without which a database may be corrupt.
func copyWithJournal(ctx context.Context, from, to string) error {
	if err := platform.CopyFile(ctx, from, to); err != nil {
		return err
	}

	suffix := "-wal"
	if platform.JournalFormat(from) == platform.RollbackJournal {
		suffix = "-journal" // A -wal next to such a file belongs to the one that had its name before.
	}
	if !platform.Exists(from + suffix) {
		return nil
	}
	return platform.CopyFile(ctx, from+suffix, to+suffix)
}

func (r *restorer) removeStaged() {
	for _, s := range r.plan.Swaps {
		removeDatabase(stagedPath(s.Path))
	}
}

// removeDatabase removes a staged copy. If that fails, so does the next use of its name.
func removeDatabase(path string) {
	_ = os.RemoveAll(path) // The state of a replica is a folder.
	for _, suffix := range companionSuffixes {
		_ = os.Remove(path + suffix)
	}
}

// ownerFor returns the file whose owner a restored file gets: the old one, else its folder unless that is root's,
// else the copy.
func (r *restorer) ownerFor(path string) fs.FileInfo {
	if old, err := os.Stat(path); err == nil {
		return old
	}

	folder, err := os.Stat(filepath.Dir(path))
	if err != nil {
		return r.source.info
	}
	if belongsToRoot(folder) {
		return r.source.info
	}
	return folder
}

// makeDataDir creates the log's folder, as the first start would.
func (r *restorer) makeDataDir() error {
	folder := r.place.folder()
	if platform.Exists(folder) {
		return nil
	}

	if err := r.makeFolder(folder, 0o700); err != nil {
		return err
	}
	if r.source.IsRunLog {
		platform.IgnoreInGit(folder)
	}
	return nil
}

// makeFolder creates a folder and its parents, unless they exist.
func (r *restorer) makeFolder(dir string, mode fs.FileMode) error {
	if platform.Exists(dir) || dir == filepath.Dir(dir) {
		return nil
	}
	if err := platform.CheckLink(dir); err != nil {
		return err
	}
	if err := r.makeFolder(filepath.Dir(dir), 0o755); err != nil {
		return err
	}
	return makeFolderLike(dir, mode, r.ownerFor(dir))
}

func makeFolderLike(dir string, mode fs.FileMode, owner fs.FileInfo) error {
	mkdir := func(dir string) error { return os.Mkdir(dir, mode) }
	if mode == 0o700 {
		mkdir = platform.MkdirPrivate
	}

	if err := mkdir(dir); err != nil {
		return err
	}
	return errors.Join(chownLike(dir, owner), platform.SyncDir(filepath.Dir(dir)))
}

// update opens a staged database for change, and closes it again.
func update(staged string, change func(*sql.DB) error) error {
	db, err := backups.OpenToWrite(staged)
	if err != nil {
		return err
	}
	return errors.Join(change(db), db.Close())
}

// queryInt reads one number from a database, without changing its files.
func queryInt(ctx context.Context, path, query string, args ...any) (n int64, err error) {
	db, err := backups.OpenToRead(path)
	if err != nil {
		return 0, err
	}
	defer db.Close()

	err = db.QueryRowContext(ctx, query, args...).Scan(&n)
	return n, err
}

// setSequence makes a table with AUTOINCREMENT continue after a number. sqlite_sequence has no key for an upsert.
func setSequence(ctx context.Context, db *sql.DB, table string, sequence int64) error {
	_, err := db.ExecContext(ctx, `
		DELETE FROM sqlite_sequence WHERE name = ?1;
		INSERT INTO sqlite_sequence (name, seq) VALUES (?1, ?2)`, table, sequence)
	return err
}
