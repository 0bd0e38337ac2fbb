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

func TestOnlyRoutineCommitsKeepTheMark(t *testing.T) {
	t.Parallel()
	const write = `CREATE TABLE IF NOT EXISTS notes (text); INSERT INTO notes VALUES ('x')`
	ctx, path := t.Context(), filepath.Join(t.TempDir(), "outlog.db")
	opened, err := dbtemplate.Open(ctx, store.Options{Path: path})
	require.NoError(t, err)
	defer opened.Close()
	db := opened.Engine()

	keepsMark := func(update func(context.Context, func(*store.Tx) error) error) bool {
		mark := db.CommitMark(ctx)
		require.NoError(t, update(ctx, func(tx *store.Tx) error {
			_, err := tx.ExecContext(ctx, write)
			return err
		}))
		return db.HasOnlyRoutineSince(ctx, mark)
	}
	throughOtherConnection := func(ctx context.Context, fn func(*store.Tx) error) error {
		other, err := sql.Open("sqlite", platform.FileURI(path))
		require.NoError(t, err)
		defer other.Close()
		_, err = other.ExecContext(ctx, write)
		require.NoError(t, err)
		return db.UpdateRoutine(ctx, fn)
	}

	require.True(t, keepsMark(db.UpdateRoutine))
	require.False(t, keepsMark(db.UpdateLazy))
	require.False(t, keepsMark(opened.Update))
	require.False(t, keepsMark(throughOtherConnection))
	require.False(t, db.HasOnlyRoutineSince(ctx, store.CommitMark{}), "an unknown mark")
}
