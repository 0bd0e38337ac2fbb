package capture

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/source/capturestate"
	"outlog/store"
)

// requireExactIndex checks that each id has one row and one entry, with the same position.
func (r *rig) requireExactIndex() {
	r.t.Helper()
	var rows, ids, entries, matches int
	require.NoError(r.t, r.db.Reader().QueryRow(`SELECT count(*), count(DISTINCT source || '/' || id), (SELECT count(*) FROM capture_ids),
		(SELECT count(*) FROM capture_ids NATURAL JOIN capture_rows) FROM capture_rows`).Scan(&rows, &ids, &entries, &matches))
	require.Equal(r.t, []int{rows, rows, rows}, []int{ids, entries, matches})
}

const (
	withRandomKeys = `(id TEXT PRIMARY KEY, name)`
	fillRandomKeys = `WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?) INSERT INTO t SELECT hex(randomblob(18)), hex(zeroblob(40)) FROM n`
	renumber       = `BEGIN; CREATE TABLE new ` + withRandomKeys + `; INSERT INTO new SELECT * FROM t WHERE rowid > 1; DROP TABLE t; ALTER TABLE new RENAME TO t; COMMIT`
)

// TestRandomKeysAreWrittenInOrder by a first scan, and after a rebuild that renumbers the rows.
func TestRandomKeysAreWrittenInOrder(t *testing.T) {
	testkit.OnlyWhole(t)
	written := func() int64 {
		f, _ := platform.FootprintOf(os.Getpid())
		return f.Written
	}
	r := newRig(t, `CREATE TABLE t `+withRandomKeys)
	if written() == 0 {
		t.Skip("this system does not count written bytes")
	}
	r.exec(fillRandomKeys, 15000)
	var size int64
	require.NoError(t, r.app.QueryRow(`SELECT page_count * page_size FROM pragma_page_count, pragma_page_size`).Scan(&size))
	r.limits.batchRows = 300
	before := written()
	require.Empty(t, r.start())
	require.Less(t, written()-before, 5*size)

	r.exec(renumber)
	before = written()
	require.Len(t, r.scan(), 1)
	require.Less(t, written()-before, 8*size)
	r.requireExactIndex()
}

// TestEntriesWithoutRowsAreDeleted after a restart at any step, and the keys of rows that where
// excludes are never stored.
func TestEntriesWithoutRowsAreDeleted(t *testing.T) {
	testkit.OnlyWhole(t)
	for step := 1; step <= 8; step++ {
		r := newRig(t, `CREATE TABLE t `+withRandomKeys, `INSERT INTO t VALUES ('0 hidden', NULL)`)
		r.exec(fillRandomKeys, 100)
		r.spec.Where = "name IS NOT NULL"
		r.spec.Deletions = Ignore
		r.open()
		r.failAppend(step)
		require.Equal(t, capturestate.Failing, r.round().State)
		require.False(t, r.logHas("hidden"))
		r.exec(`DELETE FROM t WHERE rowid > 6`) // the next scan has no reason to fill the index
		require.Empty(t, r.start())
		require.EqualValues(t, 5, r.stored().Rows)
		r.requireExactIndex()
	}
}

// TestRemoveBeforeTheMigration: a command also works on the log of an older service.
func TestRemoveBeforeTheMigration(t *testing.T) {
	r := newRig(t, people(10))
	r.start()
	require.NoError(t, r.db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), `DROP TABLE capture_ids`)
		return err
	}))
	require.NoError(t, capturestate.Remove(t.Context(), r.db, "t"))
	var left int
	require.NoError(t, r.db.Reader().QueryRow(`SELECT count(*) FROM capture_rows`).Scan(&left))
	require.Zero(t, left)
}
