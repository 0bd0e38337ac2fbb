package capture

import (
	"errors"
	"io/fs"
	"path/filepath"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"

	"outlog/internal/run/intake"
	"outlog/store"
)

// TestCopyWithChunksIsMigrated without events. A copy whose keys are rowids is not even written.
func TestCopyWithChunksIsMigrated(t *testing.T) {
	older, files := intake.Migrations, fstest.MapFS{}
	names, err := fs.Glob(older.FS, older.Dir+"/0000[1-5]_*")
	require.NoError(t, err)
	for _, name := range names {
		data, err := fs.ReadFile(older.FS, name)
		require.NoError(t, err)
		files[name] = &fstest.MapFile{Data: data}
	}
	older.FS = files
	for table, untouched := range map[string]bool{`(id INTEGER PRIMARY KEY, name)`: true, `(id INT PRIMARY KEY, name)`: false, `(id INT PRIMARY KEY, name) WITHOUT ROWID`: false} {
		f, path := newCaptureFixture(t, `CREATE TABLE t `+table), filepath.Join(t.TempDir(), "outlog.db")
		db, err := store.Open(t.Context(), store.Options{Path: path, Migrations: []store.Migrations{older}})
		require.NoError(t, err)
		ids := []int64{0, 15, 16, 1 << 40, 1<<63 - 1}
		for id := range int64(300) {
			ids = append(ids, 400-id)
		}
		require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
			_, err := tx.ExecContext(t.Context(), `INSERT INTO capture_tables (id, name, event_name, layouts, first_scan, begun_at, row_count)
				VALUES (1, 't', 't', '[{"columns":["id","name"],"keys":1}]', 'done', 1, ?)`, len(ids))
			for _, id := range ids {
				f.exec(`INSERT INTO t VALUES (?, 'a')`, id)
				_, failed := tx.ExecContext(t.Context(), `INSERT INTO capture_rows VALUES (1, ?, ?, 0, ?)`, id/64*2+1, aggregateID(packAll([]any{id})), packAll([]any{id, "a"}))
				err = errors.Join(err, failed)
			}
			return err
		}))
		require.NoError(t, db.Close())
		f.openLog(path)
		if untouched {
			f.refuse = func() error { return errors.New("the copy was written") }
		}
		require.Empty(t, f.start(), table)
		f.refuse = nil
		require.Equal(t, []string{"deleted 16"}, f.changes(`DELETE FROM t WHERE id = 16`))
	}
}
