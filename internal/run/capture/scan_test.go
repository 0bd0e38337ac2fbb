package capture

import (
	"crypto/sha256"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/pages"
	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/store"
)

func TestPayloads(t *testing.T) {
	f := newCaptureFixture(t, `CREATE TABLE t (name TEXT, id INTEGER PRIMARY KEY, email TEXT); INSERT INTO t VALUES ('root', 1, NULL)`)
	f.spec.As, f.spec.Existing = "user", Send
	f.open()
	var got []string
	for _, statement := range []string{"", `INSERT INTO t VALUES ('ada', 2, '')`, `UPDATE t SET email = 'ada@example.com' WHERE id = 2`, `UPDATE t SET name = name`, `DELETE FROM t WHERE id = 1`} {
		for _, e := range f.scan(statement) {
			got = append(got, e.kind+" "+e.id+" "+e.payload)
		}
	}
	require.Equal(t, []string{
		`snapshot 1 {"key":{"id":1},"before":null,"after":{"id":1,"name":"root","email":null},"changed":[]}`,
		`created 2 {"key":{"id":2},"before":null,"after":{"id":2,"name":"ada","email":""},"changed":[]}`,
		`updated 2 {"key":{"id":2},"before":{"id":2,"name":"ada","email":""},"after":{"id":2,"name":"ada","email":"ada@example.com"},"changed":["email"]}`,
		`deleted 1 {"key":{"id":1},"before":{"id":1,"name":"root","email":null},"after":null,"changed":[]}`,
	}, got)
	require.EqualValues(t, 1, f.stored().Rows)
}

func TestValuesAsJSON(t *testing.T) {
	f := newCaptureFixture(t, `CREATE TABLE t (id INTEGER PRIMARY KEY, v, day DATETIME)`)
	f.start()
	large := strings.Repeat("a", maxValueBytes+1)
	for value, want := range map[string]string{
		`9007199254740991`:                    `9007199254740991`,
		`9007199254740992`:                    `"9007199254740992"`,
		`-9223372036854775808`:                `"-9223372036854775808"`,
		`0.1 + 0.2`:                           `0.30000000000000004`,
		`1e999`:                               `"Infinity"`,
		`-1e999`:                              `"-Infinity"`,
		`x''`:                                 `{"base64":""}`,
		`x'00ff'`:                             `{"base64":"AP8="}`,
		`CAST(x'61ff' AS TEXT)`:               `{"base64":"Yf8="}`,
		`'<a>' || char(0) || 'é"'`:            `"<a>\u0000é\""`,
		`'{"a":1}'`:                           `"{\"a\":1}"`,
		`'` + large[1:] + `'`:                 `"` + large[1:] + `"`,
		`'` + large + `'`:                     fmt.Sprintf(`{"omitted":65537,"sha256":"%x"}`, sha256.Sum256([]byte(large))),
		`zeroblob(` + fmt.Sprint(3<<20) + `)`: fmt.Sprintf(`{"omitted":%d,"sha256":"%x"}`, 3<<20, sha256.Sum256(make([]byte, 3<<20))),
	} {
		events := f.scan(`INSERT INTO t (v, day) VALUES (` + value + `, '2026-01-02 03:04:05')`)
		require.Len(t, events, 1)
		require.Equal(t, want, string(events[0].After["v"]))
		require.Equal(t, `"2026-01-02 03:04:05"`, string(events[0].After["day"]))
	}
}

// TestLargeRowFitsIntoAnEvent also checks that a value is not changed only because it is omitted now.
func TestLargeRowFitsIntoAnEvent(t *testing.T) {
	f := newCaptureFixture(t, `CREATE TABLE t (id INTEGER PRIMARY KEY, a, b, c, d, e); INSERT INTO t VALUES (1, randomblob(65000), hex(randomblob(32500)), 0, 0, 0)`)
	f.start()
	escapes := `replace(hex(zeroblob(10000)), '0', char(1))` // six bytes each in JSON
	events := f.scan(`UPDATE t SET c = hex(randomblob(30000)), d = hex(randomblob(30000)), e = ` + escapes)
	require.Len(t, events, 1)
	require.Equal(t, []string{"c", "d", "e"}, events[0].Changed)
	require.Contains(t, string(events[0].Before["a"]), "base64")
	require.Contains(t, string(events[0].After["a"]), "omitted")
	require.Equal(t, []string{"a"}, f.scan(`UPDATE t SET a = randomblob(65000)`)[0].Changed)
}

func TestAggregateIDs(t *testing.T) {
	long := strings.Repeat("é", 300)
	for want, key := range map[string][]any{
		"7": {int64(7)}, "7.5": {7.5}, "a/b%": {"a/b%"}, "00ff": {[]byte{0, 255}}, "%null": {nil}, "%empty": {""}, "a%0A%FF": {"a\n\xff"},
		"7/a%2Fb%25": {int64(7), "a/b%"}, "/%null": {"", nil},
	} {
		require.Equal(t, want, aggregateID(packAll(key)))
	}
	first, second := aggregateID(packAll([]any{long + "1"})), aggregateID(packAll([]any{long + "2"}))
	require.NotEqual(t, first, second)
	require.True(t, len(first) <= maxIDBytes && isPrintable(first))
}

// TestKeys reads tables of each layout over several pages, and finds rows in them by an index.
func TestKeys(t *testing.T) {
	for name, c := range testkit.SampleOf(map[string]struct{ table, key string }{
		"text":               {`(a TEXT PRIMARY KEY, b, v)`, `'k' || i, 0`},
		"blob":               {`(a BLOB PRIMARY KEY, b, v) WITHOUT ROWID`, `iif(i = 1, x'', CAST(i AS BLOB)), 0`},
		"composite":          {`(a, b, v, PRIMARY KEY (b, a)) WITHOUT ROWID`, `i % 7, i / 7`},
		"descending":         {`(a, b, v, PRIMARY KEY (a DESC, b DESC)) WITHOUT ROWID`, `i % 7, i / 7`},
		"newest first":       {`(a, b, v, PRIMARY KEY (a, b DESC)) WITHOUT ROWID`, `i % 3, i`},
		"descending first":   {`(a COLLATE NOCASE, b, v, PRIMARY KEY (a DESC, b)) WITHOUT ROWID`, `substr('aAB', 1 + i % 3, 1), i`},
		"other collation":    {`(a TEXT COLLATE NOCASE, b, v, PRIMARY KEY (a COLLATE BINARY, b)) WITHOUT ROWID`, `iif(i % 2, 'k', 'K'), i / 2`},
		"partly NULL":        {`(a, b, v, PRIMARY KEY (a, b))`, `i, NULL`},
		"negative rowid":     {`(a INTEGER PRIMARY KEY, b, v)`, `-i, 0`},
		"hidden rowid":       {`(a TEXT PRIMARY KEY, b, v, _rowid_ DEFAULT 1, rowid DEFAULT 1, oid DEFAULT 1)`, `i, 0`},
		"mixed types":        {`(a PRIMARY KEY, b, v) WITHOUT ROWID`, `CASE i % 5 WHEN 0 THEN -i WHEN 1 THEN i / 7.0 WHEN 2 THEN (1 << 62) + i WHEN 3 THEN char(i * 700, 0) ELSE CAST(i AS BLOB) END, 0`},
		"without case":       {`(a TEXT PRIMARY KEY COLLATE NOCASE, b, v) WITHOUT ROWID`, `substr('aB_', 1 + i % 3, 1) || i, 0`},
		"long":               {`(a TEXT PRIMARY KEY COLLATE RTRIM, b, v) WITHOUT ROWID`, `hex(zeroblob(150)) || i || iif(i % 2, ' ', ''), 0`},
		"column named rowid": {`(a TEXT PRIMARY KEY, b, v, _rowid_ DEFAULT 1, rowid DEFAULT 1)`, `i, 0`},
	}) {
		t.Run(name, func(t *testing.T) {
			f := newCaptureFixture(t, `CREATE TABLE t `+c.table, `WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 90) INSERT INTO t (a, b, v) SELECT `+c.key+`, i FROM n`)
			f.spec.Existing, f.limits.batchRows = Send, 1
			require.Len(t, slices.Compact(slices.Sorted(slices.Values(f.start()))), 90)
			events := f.scan(`UPDATE t SET v = 0 WHERE v = 50; DELETE FROM t WHERE v = 1`)
			require.Equal(t, []string{kindUpdated, kindDeleted}, []string{events[0].kind, events[1].kind})
			require.Len(t, events, 2)
			sh := f.table().schema
			require.Equal(t, name == "hidden rowid", f.table().walker.tree == nil, f.table().walker.fallbackReason)
			bound := pages.Bound{Key: make([]any, len(sh.orderIndexes))}
			queries := map[string]int{sh.selectByKey: sh.KeyCount}
			for _, c := range sh.spanClauses(pages.Span{After: bound, Through: bound}) {
				queries[sh.selectAll+c.sql] = len(c.args)
			}
			for query, arguments := range queries {
				plan := testkit.QueryPlan(t, f.app, query, make([]any, arguments)...)
				plan = withoutSeekRow(plan)
				require.True(t, len(plan) == 1 && strings.HasPrefix(plan[0], "SEARCH"), "%s: %v", query, plan)
			}
		})
	}
}

// withoutSeekRow removes the steps that find the one row of pages.SeekFrom from a plan.
func withoutSeekRow(plan []string) []string {
	return slices.DeleteFunc(plan, func(step string) bool {
		return strings.HasPrefix(step, "SEARCH sqlite_schema") || strings.HasPrefix(step, "SCALAR SUBQUERY")
	})
}

// The application may have analyzed a table while it was nearly empty.
func TestRangesAreSoughtDespiteStatistics(t *testing.T) {
	for _, table := range []string{`(id INTEGER PRIMARY KEY, name)`, `(id TEXT PRIMARY KEY, name)`, `(id TEXT PRIMARY KEY, name) WITHOUT ROWID`} {
		for _, analyzedRows := range []int{1, 5} {
			f := newCaptureFixture(t, `CREATE TABLE t `+table+`; CREATE INDEX t_all ON t (name, id);`+fill(1, analyzedRows)+`ANALYZE`)
			f.start()
			schema := f.table().schema
			bound := pages.Bound{Key: []any{nil}}
			planOf := func(span pages.Span) []string {
				clause := schema.spanClauses(span)[0]
				return withoutSeekRow(testkit.QueryPlan(t, f.app, schema.selectAll+clause.sql, clause.args...))
			}

			require.Regexp(t, `^SEARCH t .*>\? AND \w+<\?\)$`, strings.Join(planOf(pages.Span{After: bound, Through: bound}), ";"))
			require.Regexp(t, `^SEARCH t .*>\?\)$`, strings.Join(planOf(pages.Span{After: bound}), ";"))
			require.Equal(t, []string{"SCAN t"}, planOf(pages.Span{}), "the whole table needs no sorting")
		}
	}
}

func TestKeyThatChangesItsCase(t *testing.T) {
	f := newCaptureFixture(t, `CREATE TABLE t (id TEXT PRIMARY KEY COLLATE NOCASE); INSERT INTO t VALUES ('ada')`)
	f.start()
	require.Equal(t, []string{"created Ada", "deleted ada"}, f.changes(`UPDATE t SET id = 'Ada'`))
}

// TestRowsWithCollidingIDs: the first keeps the id, and the other gets it afterwards.
func TestRowsWithCollidingIDs(t *testing.T) {
	for _, keys := range [][2]string{{"NULL", "NULL"}, {"1000", "'1000'"}} {
		f := newCaptureFixture(t, `CREATE TABLE t (id PRIMARY KEY, name); INSERT INTO t VALUES (`+keys[0]+`, 'first');`+fill(1, 50))
		f.start()
		require.Empty(t, f.scan(`INSERT INTO t VALUES (`+keys[1]+`, 'second')`))
		require.EqualValues(t, 1, f.status().Skipped)
		require.Equal(t, []string{"updated 7"}, f.changes(`UPDATE t SET name = '' WHERE id = 7`))
		events := f.scan(`DELETE FROM t WHERE name = 'first'`)
		require.Len(t, events, 1)
		require.Equal(t, `"second"`, string(events[0].After["name"]))
		require.Zero(t, f.status().Skipped)
	}
}

func TestRowThatMovesIsNotDeleted(t *testing.T) {
	f := newCaptureFixture(t, `CREATE TABLE t (id TEXT PRIMARY KEY, name);`+fill(1, 100), `DELETE FROM t WHERE rowid < 5`)
	f.start()
	f.open()
	f.atRead(2, `UPDATE t SET rowid = 1, name = 'moved' WHERE id = '90'`)
	require.Empty(t, f.scan())
	require.EqualValues(t, 1, f.table().copy.missingCount)
	require.Equal(t, []string{"updated 90"}, f.changes())
	require.Equal(t, []string{"deleted 90"}, f.changes(`DELETE FROM t WHERE id = '90'`))
}

// TestRowThatMovesAndReturns during an unfinished scan gets its position again.
func TestRowThatMovesAndReturns(t *testing.T) {
	f := newCaptureFixture(t, `CREATE TABLE t (id TEXT PRIMARY KEY, name);`+fill(1, 90))
	f.start()
	f.exec(`UPDATE t SET rowid = 0 WHERE id = '80'`)
	f.limits.settleTime = time.Hour
	f.open()
	f.atRead(3, `CREATE TABLE other (a)`)
	require.Equal(t, capturestate.Waiting, f.runRound().State)
	f.table().limits.settleTime = 0
	require.Empty(t, f.scan(`UPDATE t SET rowid = 80 WHERE id = '80'`))
	require.Zero(t, f.table().copy.missingCount)
}

func TestOnlyListedColumnsAreStored(t *testing.T) {
	f := newCaptureFixture(t, `CREATE TABLE t (id INTEGER PRIMARY KEY, Name, email, password); INSERT INTO t VALUES (1, 'ada', 'a@example.com', 'hunter2'), (2, 'bob', 'b@example.com', 'hunter2')`)
	f.spec = Spec{Table: "T", Columns: []string{"name", "email"}, Existing: Send}
	require.Len(t, f.start(), 2)
	require.Empty(t, f.scan(`UPDATE t SET password = 'hunter3'`))
	for _, file := range []string{f.db.Path(), f.db.Path() + "-wal"} {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		require.NotContains(t, string(text), "hunter")
	}

	f.spec.Columns = []string{"name"}
	f.open()
	events := f.scan(`UPDATE t SET name = 'Ada' WHERE id = 1; DELETE FROM t WHERE id = 2`)
	require.Len(t, events, 2)
	require.NotContains(t, events[0].payload+events[1].payload, "example.com", "a column that is no longer listed is not in before")
}

func TestColumnsComeAndGo(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(30))
	f.start()
	require.Empty(t, f.scan(`ALTER TABLE t ADD COLUMN token DEFAULT 'secret'`))
	require.Equal(t, []string{"token"}, f.status().NewColumns)
	require.Empty(t, f.start(), "all keeps its meaning after a restart")
	require.Empty(t, f.scan(`UPDATE t SET token = 'other'`))

	f.exec(`ALTER TABLE t RENAME COLUMN name TO title; UPDATE t SET title = '' WHERE id = 3`)
	s := f.runRound()
	require.Contains(t, s.Reason, "has lost the captured column name")
	require.Equal(t, s.Reason, f.stored().Reason)
	require.Equal(t, []string{"updated 3"}, f.changes(`ALTER TABLE t RENAME COLUMN title TO name`))

	f.spec = Spec{Table: "t", Columns: []string{"token", "name"}}
	require.Empty(t, f.start(), "a column that is added to the list makes no events")
	events := f.scan(`UPDATE t SET token = 'new' WHERE id = 4`)
	require.Equal(t, `"other"`, string(events[0].Before["token"]))

	f.spec = Spec{Table: "t", All: true}
	f.start()
	require.Equal(t, []string{"token"}, f.status().NewColumns, "all still means the columns of the first scan")
}

// TestRenamesLoseNoChange renames the table, its key and a column, and changes rows before the
// configuration is corrected.
func TestRenamesLoseNoChange(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(30))
	f.spec = Spec{Table: "t", Columns: []string{"name"}, Existing: Skip}
	f.start()
	f.exec(`ALTER TABLE t RENAME TO u; ALTER TABLE u RENAME COLUMN name TO title; ALTER TABLE u RENAME COLUMN id TO pk;
		UPDATE u SET title = 'new' WHERE pk = 3; DELETE FROM u WHERE pk = 4`)
	f.spec = Spec{Table: "u", As: "t", Columns: []string{"title"}, Existing: Skip}
	f.open()
	events := f.scan()
	require.Len(t, events, 2)
	require.Equal(t, `{"key":{"pk":3},"before":{"id":3},"after":{"pk":3,"title":"new"},"changed":["title"]}`, events[0].payload)
	require.Equal(t, `{"key":{"pk":4},"before":{"id":4},"after":null,"changed":[]}`, events[1].payload)

	f.exec(`ALTER TABLE u ADD COLUMN other DEFAULT 1`)
	f.spec.Columns = []string{"other"}
	require.Empty(t, f.start(), "a column that the table still has was not renamed")
}

func TestRebuildToTextKeysKeepsTheAggregates(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(150))
	f.start()
	events := f.scan(`BEGIN; CREATE TABLE new (id TEXT PRIMARY KEY, name); INSERT INTO new SELECT * FROM t; DROP TABLE t; ALTER TABLE new RENAME TO t; COMMIT`)
	require.Len(t, events, 150)
	for _, e := range events {
		require.Equal(t, []string{kindUpdated, e.id, `"` + e.id + `"`}, []string{e.kind, string(e.Before["id"]), string(e.After["id"])})
	}
	require.Empty(t, f.scan(`VACUUM`))
}

// TestRebuildMakesNoEvents scans after each step of a migration without a transaction. The table is
// too small for the guard.
func TestRebuildMakesNoEvents(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(50))
	f.limits.settleTime = time.Hour
	f.start()
	for _, step := range []string{`CREATE TABLE saved AS SELECT * FROM t`, `DROP TABLE t`, `CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT)`, `INSERT INTO t SELECT * FROM saved WHERE id < 20`} {
		f.exec(step)
		require.Equal(t, capturestate.Waiting, f.runRound().State, step)
	}
	f.open()
	require.Equal(t, capturestate.Waiting, f.runRound().State, "also after a restart")
	f.table().limits.settleTime = 0
	require.Empty(t, f.scan(`INSERT INTO t SELECT * FROM saved WHERE id >= 20`))

	f.table().limits.settleTime = time.Hour
	f.table().migration = migrationDetector{}
	f.atRead(2, `DROP TABLE t; CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT)`)
	f.exec(`DELETE FROM saved`)
	f.table().walker = nil
	require.Equal(t, capturestate.Waiting, f.runRound().State, "a change during a scan ends it")
	require.Empty(t, f.events())
}

// TestScanEndsAWait when it begins, because it may take long.
func TestScanEndsAWait(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(50))
	f.limits.settleTime = time.Hour
	f.start()
	f.exec(`CREATE TABLE other (id)`)
	require.Equal(t, capturestate.Waiting, f.runRound().State)
	f.table().reportScanning()
	f.capture.saveStatusesIfDue(t.Context())
	require.Equal(t, []capturestate.State{capturestate.Starting, capturestate.Starting}, []capturestate.State{f.status().State, f.stored().State})
	f.table().limits.settleTime = 0
	require.Len(t, f.scan(`UPDATE t SET name = 'new' WHERE id = 1`), 1)
	require.Equal(t, capturestate.Watching, f.status().State)
}

func TestScratchTablesDoNotStopScans(t *testing.T) {
	const settle = time.Minute
	now := time.Now()
	w := migrationDetector{hasVersion: true}
	require.Positive(t, w.observe(1, false, now, settle))
	w.unstableSince = now.Add(-maxSettlePeriods * settle)
	require.Negative(t, w.observe(2, false, now, settle))
	w.endMigrationIfSettled(settle)
	require.Negative(t, w.observe(3, false, now, settle))
	require.Positive(t, w.observe(4, true, now, settle), "a change of the table itself always waits")

	w = migrationDetector{hasVersion: true}
	require.LessOrEqual(t, w.observe(1, true, now.Add(-settle), settle), time.Duration(0), "the change is as old as the last write")
}

func TestRefusedTables(t *testing.T) {
	f := newCaptureFixture(t, `CREATE TABLE plain (a); CREATE VIEW v AS SELECT 1; CREATE VIRTUAL TABLE search USING fts5(a);
		CREATE TABLE computed (id INTEGER PRIMARY KEY, a, b AS (abs(a))); CREATE TABLE sorted (id TEXT PRIMARY KEY COLLATE nocase);
		PRAGMA writable_schema = on; UPDATE sqlite_schema SET sql = replace(replace(sql, 'abs', 'own'), 'nocase', 'own')`)
	file := f.reader()
	defer file.Close()
	for table, want := range map[string]string{"plain": "no primary key", "v": "is a view", "search": "is a virtual table", "computed": "only the application has", "sorted": "only the application has"} {
		err := Validate(t.Context(), file, Spec{Table: table, All: true})
		require.ErrorIs(t, err, appfile.ErrTable, table)
		require.ErrorContains(t, err, want)
	}
	require.NoError(t, Validate(t.Context(), file, Spec{Table: "computed", Columns: []string{"a"}}))
	require.NoError(t, Validate(t.Context(), file, Spec{Table: "missing", All: true}))
	names, err := TableNames(t.Context(), file)
	require.NoError(t, err)
	require.Equal(t, []string{"computed", "plain", "search", "sorted"}, names)
}

func TestTableThatAppearsLater(t *testing.T) {
	f := newCaptureFixture(t, `CREATE TABLE other (a)`)
	f.open()
	s := f.runRound()
	require.True(t, s.State == capturestate.Waiting && s.Absent)
	require.Equal(t, []string{"created 1", "created 2"}, f.changes(peopleTable(2)))
	require.Empty(t, f.status().Gap)
}

// TestOldFileThatAppearsLater: its rows existed before the start, as on a disk that is mounted late.
func TestOldFileThatAppearsLater(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(2))
	require.NoError(t, f.app.Close())
	original := f.path
	require.NoError(t, os.Chtimes(original, time.Time{}, time.Now().Add(-time.Hour)))
	f.path = filepath.Join(t.TempDir(), "app.db")
	f.open()
	require.True(t, f.runRound().Absent)
	require.NoError(t, os.Rename(original, f.path))
	require.Empty(t, f.scan())
	require.EqualValues(t, 2, f.stored().Rows)
}

// TestInterruptedFirstScan: the rest of the rows are treated like the first ones.
func TestInterruptedFirstScan(t *testing.T) {
	for existing, want := range map[string]int{Skip: 0, Send: 300} {
		f := newCaptureFixture(t, peopleTable(300))
		f.spec.Existing = existing
		f.open()
		left := 3
		f.refuse = func() error {
			if left--; left < 0 {
				return errors.New("the disk is full")
			}
			return nil
		}
		require.Equal(t, capturestate.Failing, f.runRound().State)
		f.refuse = nil
		got := f.start()
		require.Len(t, got, want)
		require.False(t, slices.ContainsFunc(got, func(e string) bool { return !strings.HasPrefix(e, kindSnapshot) }))
	}
}

func TestGapsAreReported(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(3))
	f.start()
	require.Equal(t, NewCopy, f.status().Gap)
	f.start()
	require.Empty(t, f.status().Gap)

	backup := filepath.Join(t.TempDir(), "outlog.db")
	require.NoError(t, f.db.Backup(t.Context(), backup))
	require.Equal(t, []string{"deleted 1"}, f.changes(`DELETE FROM t WHERE id = 1`))
	f.openLog(backup)
	f.read = 0
	require.Equal(t, []string{"deleted 1"}, f.start(), "the backup has the copy")
	require.Equal(t, RestoredCopy, f.status().Gap)
	require.Equal(t, 1, f.logLines.With("changes of a captured table are unknown"), "only the restore is a warning")
}

// TestCopyIsReadOnlyWhereItDiffers damages the copy of each row that has not changed.
func TestCopyIsReadOnlyWhereItDiffers(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(500))
	f.start()
	require.NoError(t, f.db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), `UPDATE capture_rows SET data = x'74ff' WHERE abs(id - 250) > 50`)
		return err
	}))
	require.Equal(t, []string{"updated 250"}, f.changes(`UPDATE t SET name = '' WHERE id = 250`))
	f.exec(`UPDATE t SET name = '' WHERE id = 1`)
	require.Contains(t, f.runRound().Reason, "its copy is damaged")
	for query, index := range map[string]string{selectByIDs: " AND id", selectMissing: "position=? AND id", selectAfterID: " AND id", selectSpan: " AND position"} {
		plan := strings.Join(testkit.QueryPlan(t, f.db.Reader().DB, query, []any{1, "[]", 0, 0}[:2+2*strings.Count(query, "?4")]...), "\n")
		require.Contains(t, plan, index, query)
		require.NotContains(t, plan, "TEMP B-TREE", query)
	}
}

// BenchmarkScan measures the scan of a start, and that of a commit of one row, in a table like that
// of `outlog bench`.
func BenchmarkScan(b *testing.B) {
	const n = 100_000
	for _, suffix := range []string{"", " WITHOUT ROWID"} {
		f := newFixtureWithFormat(b, format{pageSize: 4096, encoding: "UTF-8", journal: "wal"}, `CREATE TABLE t (id INTEGER PRIMARY KEY, name, email, state, total, note)`+suffix)
		f.exec(`WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < :n) INSERT INTO t SELECT i, 'name ' || i, i || '@example.com', 'new', i, hex(randomblob(25)) FROM n`, sql.Named("n", n))
		f.limits = defaultLimits
		f.start()
		b.Run("start"+suffix, func(b *testing.B) {
			for b.Loop() {
				f.start()
			}
		})
		b.Run("commit"+suffix, func(b *testing.B) {
			for b.Loop() {
				f.scan(`UPDATE t SET total = total + 1 WHERE id = 1 + abs((SELECT random()) % 100000)`)
			}
		})
	}
}
