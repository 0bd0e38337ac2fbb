package capture

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
)

// requireExactIndex checks that each id has one row and one entry, with the same position.
func (f *captureFixture) requireExactIndex() {
	f.t.Helper()
	var rows, ids, entries, matches int
	require.NoError(f.t, f.db.Reader().QueryRow(`SELECT count(*), count(DISTINCT source || '/' || id), (SELECT count(*) FROM capture_ids),
		(SELECT count(*) FROM capture_ids NATURAL JOIN capture_rows) FROM capture_rows`).Scan(&rows, &ids, &entries, &matches))
	require.Equal(f.t, []int{rows, rows, rows}, []int{ids, entries, matches})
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
	fixture := newCaptureFixture(t, `CREATE TABLE t `+withRandomKeys)
	if written() == 0 {
		t.Skip("this system does not count written bytes")
	}
	fixture.exec(fillRandomKeys, 15000)
	var size int64
	require.NoError(t, fixture.app.QueryRow(`SELECT page_count * page_size FROM pragma_page_count, pragma_page_size`).Scan(&size))
	fixture.limits.batchRows = 300
	before := written()
	require.Empty(t, fixture.start())
	require.Less(t, written()-before, 5*size)

	fixture.exec(renumber)
	before = written()
	require.Len(t, fixture.scan(), 1)
	require.Less(t, written()-before, 8*size)
	fixture.requireExactIndex()
}

// TestEntriesWithoutRowsAreDeleted after a restart at any step, and the keys of rows that where
// excludes are never stored.
func TestEntriesWithoutRowsAreDeleted(t *testing.T) {
	testkit.OnlyWhole(t)
	for step := 1; step <= 8; step++ {
		f := newCaptureFixture(t, `CREATE TABLE t `+withRandomKeys, `INSERT INTO t VALUES ('0 hidden', NULL)`)
		f.exec(fillRandomKeys, 100)
		f.spec.Where = "name IS NOT NULL"
		f.spec.Deletions = Ignore
		f.open()
		f.failAppend(step)
		require.Equal(t, capturestate.Failing, f.runRound().State)
		require.False(t, f.logHas("hidden"))
		f.exec(`DELETE FROM t WHERE rowid > 6`) // the next scan has no reason to fill the index
		require.Empty(t, f.start())
		require.EqualValues(t, 5, f.stored().Rows)
		f.requireExactIndex()
	}
}
