package store_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/private"
	"outlog/internal/dev/testkit"
	"outlog/store"
)

func TestBackupThatDoesNotFit(t *testing.T) {
	openWithMegabytes := func(t *testing.T, dir string, count string) *store.DB {
		opts := store.Options{Path: filepath.Join(dir, "outlog.db")}
		db := mustOpen(t, opts)
		require.NoError(t, execInUpdate(t, db, `CREATE TABLE photos AS SELECT zeroblob(`+count+` << 20)`))
		require.NoError(t, db.Close()) // This empties the -wal.
		return openWithTable(t, opts)
	}
	smallDisk := func(t *testing.T) string {
		dir := t.TempDir()
		testkit.MountTmpfs(t, dir, "size=16m")
		return dir
	}

	t.Run("is refused before it fills another disk", func(t *testing.T) {
		disk := smallDisk(t)
		db := openWithMegabytes(t, t.TempDir(), "17")

		err := db.Backup(t.Context(), filepath.Join(disk, "copy.db"))

		require.ErrorContains(t, err, "but the backup needs 17")
		require.False(t, store.IsUnavailable(err))
	})

	t.Run("leaves space for writes on its own disk", func(t *testing.T) {
		disk := smallDisk(t)
		db := openWithMegabytes(t, disk, "5")
		require.NoError(t, os.WriteFile(filepath.Join(disk, "other"), make([]byte, 5<<20), 0o600))

		err := db.Backup(t.Context(), filepath.Join(disk, "copy.db"))

		require.ErrorContains(t, err, "for writes")
		require.NoError(t, db.Update(t.Context(), inserting(1)))
	})

	t.Run("is made on its own disk if that has space", func(t *testing.T) {
		disk := smallDisk(t)
		db := openWithMegabytes(t, disk, "5")

		require.NoError(t, db.Backup(t.Context(), filepath.Join(disk, "copy.db")))
	})

	t.Run("is no outage if the disk fills during the copy", func(t *testing.T) {
		disk := smallDisk(t)
		fill := func(point string) error {
			if point == "store.after-copy" {
				_ = os.WriteFile(filepath.Join(disk, "other"), make([]byte, 16<<20), 0o600)
			}
			return nil
		}
		db := openWithTable(t, store.Options{Engine: private.StoreOptions{Failpoint: fill}})
		require.NoError(t, execInUpdate(t, db, `INSERT INTO sqlite_sequence VALUES ('outbox', 1)`))

		err := db.Backup(t.Context(), filepath.Join(disk, "copy.db"))

		require.ErrorContains(t, err, "full")
		require.False(t, store.IsUnavailable(err))
		require.NoFileExists(t, filepath.Join(disk, "copy.db"))
	})
}
