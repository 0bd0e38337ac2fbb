package capture

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin/capturestate"
	"outlog/internal/dev/testkit"
	"outlog/internal/maintenance/retention"
	"outlog/store"
)

// logHas reports whether a text can be read in the log's file.
func (f *captureFixture) logHas(text string) bool {
	_, err := f.db.Reader().Exec(`PRAGMA wal_checkpoint(TRUNCATE)`)
	require.NoError(f.t, err)
	data, err := os.ReadFile(f.db.Path())
	require.NoError(f.t, err)
	return strings.Contains(string(data), text)
}

const fillSecrets = `WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300)
	INSERT INTO t (secret, a, b, v) SELECT 'hidden' || (i * 7919 % 1009), i % 7, 'k' || i, 0 FROM n`

// TestUncapturedOrderIsNotStored, and every change is still found.
func TestUncapturedOrderIsNotStored(t *testing.T) {
	for name, table := range map[string]string{
		"whole key":    `(secret PRIMARY KEY, a, b UNIQUE, v) WITHOUT ROWID`,
		"part of key":  `(secret, a, b, v, PRIMARY KEY (a, secret), UNIQUE (b DESC, a)) WITHOUT ROWID`,
		"collation":    `(secret PRIMARY KEY, a, b COLLATE NOCASE UNIQUE, v) WITHOUT ROWID`,
		"hidden rowid": `(secret TEXT PRIMARY KEY, a, b UNIQUE, v, rowid, oid, _rowid_)`,
	} {
		t.Run(name, func(t *testing.T) {
			f := newCaptureFixture(t, `CREATE TABLE t `+table, fillSecrets)
			f.spec = Spec{Table: "t", Key: []string{"a", "b"}, Columns: []string{"v"}, Existing: Send}
			require.Len(t, f.start(), 300)
			require.Empty(t, f.changes(`UPDATE t SET secret = 'hidden' || b`))
			require.ElementsMatch(t, []string{"updated 1/k8", "deleted 2/k9"}, f.changes(`UPDATE t SET v = 1 WHERE b = 'k8'; DELETE FROM t WHERE b = 'k9'`))
			require.False(t, f.logHas("hidden"))
		})
	}
}

// TestNullKeysInTheOrder: a unique index allows many rows with NULL, which then have one position.
// They hide no other row, and only one of them is captured.
func TestNullKeysInTheOrder(t *testing.T) {
	for _, index := range testkit.Sample([]string{"a, b", "a DESC, b", "a, b DESC"}) {
		t.Run(index, func(t *testing.T) { testNullKeys(t, index) })
	}
}

func testNullKeys(t *testing.T, index string) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	f := newCaptureFixture(t, `CREATE TABLE t (secret PRIMARY KEY, a, b, v, UNIQUE (`+index+`)) WITHOUT ROWID`, fillSecrets)
	f.spec = Spec{Table: "t", Key: []string{"a", "b"}, Columns: []string{"v"}, Existing: Send, Deletions: Send}
	f.start()
	for range 10 {
		column := []string{"a", "b"}[random.IntN(2)]
		f.scan(fmt.Sprintf(`UPDATE t SET %s = NULL, v = substr(secret, 7) WHERE substr(secret, 7) %% 9 = %d`, column, random.IntN(9)))
		var keys, rows int64
		require.NoError(t, f.app.QueryRow(`SELECT count(*), sum(n) FROM (SELECT count(*) AS n FROM t GROUP BY a, b)`).Scan(&keys, &rows))
		require.Equal(t, keys, f.stored().Rows)
		require.Empty(t, f.start(), "nothing has changed")
		require.Equal(t, rows-keys, f.status().Skipped)
	}
}

// TestStoredSecretsLeaveTheCopy without events: positions that an earlier version has made of a
// primary key, and a column that is no longer listed.
func TestStoredSecretsLeaveTheCopy(t *testing.T) {
	f := newCaptureFixture(t, `CREATE TABLE t (secret PRIMARY KEY, a, b UNIQUE, v) WITHOUT ROWID`, fillSecrets, `UPDATE t SET v = 'private' || b`)
	f.spec = Spec{Table: "t", Key: []string{"b"}, Columns: []string{"a", "v"}, Existing: Skip}
	f.start()
	require.NoError(t, f.db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), `UPDATE capture_rows SET position = CAST(char(2) || 'hidden' || (substr(id, 2) * 7919 % 1009) || char(0, 0) AS BLOB);
			DELETE FROM capture_ids; INSERT INTO capture_ids SELECT source, id, position FROM capture_rows`)
		return err
	}))
	f.spec.Columns = []string{"a"}
	require.True(t, f.logHas("hidden"))
	require.Empty(t, f.start())
	require.EqualValues(t, 300, f.stored().Rows)
	require.NoError(t, retention.Erase(t.Context(), f.db))
	require.False(t, f.logHas("hidden"))
	require.False(t, f.logHas("private"))
}

// TestRemovedCopyIsErased from the whole file, because other tables may have taken over its pages.
func TestRemovedCopyIsErased(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(0))
	f.start()
	require.NoError(t, f.db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), `WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 4000)
			INSERT INTO capture_rows SELECT 2, x'01', (i * 7919 % 4001) || iif(i % 3, 'kept', 'gone!'), 0, zeroblob(i % 90) FROM n;
			DELETE FROM capture_rows WHERE id GLOB '*!'`)
		return err
	}))
	f.stop()
	require.True(t, f.logHas("gone!"))
	require.NoError(t, capturestate.Remove(t.Context(), f.db, "t"))
	require.False(t, f.logHas("gone!"))
}

// TestErrorsQuoteNoValue, because they are stored.
func TestErrorsQuoteNoValue(t *testing.T) {
	for _, spec := range []Spec{
		{Where: `json_extract('{}', secret) IS NULL`},
		{Lookup: map[string]string{"x": `SELECT json_extract('{}', secret) FROM t WHERE id = :id`}},
	} {
		f := newCaptureFixture(t, `CREATE TABLE t (id INTEGER PRIMARY KEY, v, secret)`)
		f.spec = Spec{Table: "t", Columns: []string{"v"}, Existing: Skip, Where: spec.Where, Lookup: spec.Lookup}
		f.start()
		f.exec(`INSERT INTO t VALUES (1, 2, 'hidden')`)
		require.Contains(t, f.runRound().Reason, "bad JSON path")
		require.False(t, f.logHas("hidden"))
	}
}
