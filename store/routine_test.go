package store_test

import (
	"context"
	"database/sql"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/dbtemplate"
	"outlog/store"
)

func TestOnlyRoutineChangesKeepTheMark(t *testing.T) {
	t.Parallel()
	const insert = `INSERT INTO notes VALUES ('x')`
	ctx, path := t.Context(), filepath.Join(t.TempDir(), "outlog.db")
	opened, err := dbtemplate.Open(ctx, store.Options{Path: path})
	require.NoError(t, err)
	defer opened.Close()
	db := opened.Engine()
	db.Gate.CopyWAL = func(context.Context) bool { return true }

	keepsMark := func(update func(context.Context, func(*store.Tx) error) error, statement string) bool {
		mark := db.CommitMark(ctx)
		require.NoError(t, update(ctx, func(tx *store.Tx) error {
			_, err := tx.ExecContext(ctx, statement)
			return err
		}))
		return db.HasOnlyRoutineSince(ctx, mark)
	}
	afterOtherConnection := func(ctx context.Context, fn func(*store.Tx) error) error {
		other, err := sql.Open("sqlite", platform.FileURI(path))
		require.NoError(t, err)
		defer other.Close()
		_, err = other.ExecContext(ctx, insert)
		require.NoError(t, err)
		return db.UpdateRoutine(ctx, fn)
	}

	require.False(t, keepsMark(opened.Update, `CREATE TABLE notes (text)`))
	require.False(t, keepsMark(opened.Update, insert))
	require.False(t, keepsMark(db.UpdateLazy, insert))
	require.False(t, keepsMark(afterOtherConnection, insert))
	require.True(t, keepsMark(db.UpdateRoutine, insert))
	require.True(t, keepsMark(db.UpdateLazy, `DELETE FROM notes WHERE text = 'y'`), "nothing has changed")
	require.False(t, db.HasOnlyRoutineSince(ctx, ""), "an unknown mark")
}
