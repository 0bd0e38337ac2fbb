package capture

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin/capturestate"
	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
)

const bookmarks = `CREATE TABLE t (id INTEGER PRIMARY KEY, url TEXT UNIQUE, title, private DEFAULT 0);
	INSERT INTO t (url, title) VALUES ('a', 'A'), ('b', 'B'), ('c', 'C'), ('d', 'D')`

// validateSpec returns why the fixture's table is refused with a spec, or nil.
func (f *captureFixture) validateSpec(spec Spec) error {
	file := f.reader()
	defer file.Close()
	spec.Table, spec.All = "t", spec.Columns == nil
	return Validate(f.t.Context(), file, spec)
}

// reconfigure restarts with the fixture's spec. The events must be as many as `outlog check` announces.
func (f *captureFixture) reconfigure() []string {
	f.t.Helper()
	m, got := f.stopAndCheck(), f.start()
	count := func(kind string) int64 { return int64(strings.Count(strings.Join(got, " "), kind)) }
	require.Equal(f.t, []int64{m.Creations, m.Updates, m.Deletions}, []int64{count(kindCreated), count(kindUpdated), count(kindDeleted)})
	return got
}

func TestKeySurvivesRenumbering(t *testing.T) {
	f := newCaptureFixture(t, bookmarks)
	f.spec = Spec{Table: "t", Columns: []string{"title"}, Key: []string{"URL"}}
	f.start()
	events := f.scan(`DELETE FROM t WHERE id = 2; UPDATE t SET id = 2 WHERE id = 4`)
	require.Len(t, events, 1)
	require.Equal(t, `{"key":{"url":"b"},"before":{"url":"b","title":"B"},"after":null,"changed":[]}`, events[0].payload)

	f.spec.Key = nil
	require.Empty(t, f.reconfigure(), "the copy keeps its key")
	f.spec.Key = []string{"id"}
	require.Equal(t, []string{"created 1", "created 2", "created 3", "deleted a", "deleted c", "deleted d"}, f.reconfigure())
}

func TestKeyNeedsAUniqueIndex(t *testing.T) {
	f := newCaptureFixture(t, `CREATE TABLE t (a, b, c, d, e, UNIQUE (b, a)); CREATE UNIQUE INDEX same ON t (a, b); CREATE INDEX plain ON t (c);
		CREATE UNIQUE INDEX some ON t (d) WHERE d > 0; CREATE UNIQUE INDEX computed ON t (lower(e)); INSERT INTO t VALUES (1, 2, 3, 4, 5)`)
	for key, want := range map[string]string{"a": "no unique index on a; set key to [a, b]", "c": "no unique index", "d": "no unique index", "e": "no unique index", "x": "has no column x"} {
		require.ErrorContains(t, f.validateSpec(Spec{Key: []string{key}}), want)
	}
	require.NoError(t, f.validateSpec(Spec{Key: []string{"b", "c", "a"}}))

	f.start()
	require.Equal(t, []string{"updated 1/2"}, f.changes(`CREATE UNIQUE INDEX another ON t (c); UPDATE t SET d = 0`), "a second index leaves the key alone")
	require.Empty(t, f.start())
	f.stop()
	require.ErrorContains(t, f.validateSpec(Spec{}), "several unique indexes; set key to [c] or [a, b]")
	file := f.reader()
	list, err := Candidates(t.Context(), file)
	require.NoError(t, file.Close())
	require.NoError(t, err)
	require.True(t, list[0].NeedsKeySetting && list[0].Key[0] == "c", "%+v", list)

	f.spec.Key = []string{"c"}
	f.start()
	f.exec(`DROP INDEX another`)
	require.Contains(t, f.runRound().Reason, "has no unique index on c")
}

func TestWhere(t *testing.T) {
	f := newCaptureFixture(t, bookmarks, `UPDATE t SET private = 1, title = 'hidden' WHERE id = 4`)
	f.spec = Spec{Table: "t", Columns: []string{"title"}, Where: `"private" = 0 -- public`, Existing: Send}
	require.Len(t, f.start(), 3)
	events := f.scan(`UPDATE t SET private = 1, title = 'hidden' WHERE id = 1; INSERT INTO t VALUES (5, 'e', 'hidden', NULL)`)
	require.Len(t, events, 1)
	require.Equal(t, `{"key":{"id":1},"before":{"id":1,"title":"A"},"after":null,"changed":[]}`, events[0].payload)
	text, err := os.ReadFile(f.db.Path() + "-wal")
	require.NoError(t, err)
	require.NotContains(t, string(text), "hidden")
	require.Equal(t, []string{"created 4"}, f.changes(`UPDATE t SET private = 0 WHERE id = 4`))

	f.spec.Where = "id IN (1, 2, 4)"
	require.Equal(t, []string{"created 1", "deleted 3"}, f.reconfigure())
	f.spec.Where = ""
	require.Equal(t, []string{"created 3", "created 5"}, f.reconfigure())

	f.spec.Where = `"private" IS NOT 7`
	f.start()
	f.exec(alter("DROP private"))
	s := f.runRound()
	require.Equal(t, capturestate.Failing, s.State)
	require.Contains(t, s.Reason, "no such column: private")
}

func TestRefusedConditions(t *testing.T) {
	f := newCaptureFixture(t, bookmarks, `CREATE TABLE other (a)`)
	for _, where := range []string{
		`title > date('now')`, `0 AND title > DateTime ( /**/ 'NOW', '-1 day')`, `id < unixepoch()`, `id < strftime('%s')`, `id < "unixepoch"('subsec')`, `title < CURRENT_TIMESTAMP`,
		`date(title, 'localtime') > 1`, `random() > 0`, `id IN (SELECT a FROM other)`, `id IN other`, `EXISTS (SELECT 1 FROM t)`, `other.a = 1`, `typo = 1`, `"typo" = 1`,
		`id = ?`, `1) OR (1`, `1; DROP TABLE t`, `title = 'open`, `count(*) > 0`, `-- nothing`,
	} {
		err := f.validateSpec(Spec{Where: where})
		require.ErrorIs(t, err, appfile.ErrTable, where)
		require.ErrorContains(t, err, "has an invalid `where` expression", where)
	}
	for _, where := range []string{
		`title = 'now'`, `date(title) > '2026-01-01' AND t.private`, `strftime('%Y', title) = '2026';`, `title LIKE '%;)"--%'`, `title ->> 'a' IN (1, 2)`, "[title] <> `url`",
		`date(title) > '2026' AND url = 'now'`,
	} {
		require.NoError(t, f.validateSpec(Spec{Where: where}), where)
	}
}

const tasks = `CREATE TABLE t (id INTEGER PRIMARY KEY, owner_id, hidden); CREATE TABLE users (id INTEGER PRIMARY KEY, name, born DATE);
	INSERT INTO users VALUES (1, 'ada', '1815-12-10'), (2, 'bob', NULL)`

func TestLookup(t *testing.T) {
	f := newCaptureFixture(t, tasks)
	f.spec = Spec{Table: "t", Columns: []string{"owner_id"}, Lookup: map[string]string{
		"owner": `SELECT name FROM users WHERE id = :Owner_ID;`, "both": `SELECT born, ':id' AS "a b" FROM users WHERE id >= @owner_id ORDER BY id`}}
	f.start()
	lookups := func(statement string) (list []string) {
		for _, e := range f.scan(statement) {
			_, text, _ := strings.Cut(e.payload, `,"lookup":`)
			list = append(list, text)
		}
		return list
	}
	require.Equal(t, []string{`{"both":{"born":"1815-12-10","a b":":id"},"owner":"ada"}}`, `{"both":null,"owner":null}}`}, lookups(`INSERT INTO t VALUES (1, 1, 0), (2, 9, 0)`))
	require.Empty(t, lookups(`UPDATE users SET name = 'Ada' WHERE id = 1`), "results are not compared")
	require.Contains(t, lookups(`DELETE FROM t WHERE id = 1`)[0], `"owner":"Ada"`)
	require.Contains(t, lookups(`UPDATE users SET name = hex(zeroblob(30000)); UPDATE t SET owner_id = 2`)[0], `"owner":{"omitted":60000`)
	require.NoError(t, capturestate.Resend(t.Context(), f.db, "t", ""))
	require.Len(t, lookups(`UPDATE users SET name = 'bob'`), 1)

	f.exec(`ALTER TABLE users RENAME TO people; UPDATE t SET owner_id = 1`)
	require.Contains(t, f.runRound().Reason, "the lookup both fails for row 2")
	require.Len(t, lookups(`ALTER TABLE people RENAME TO users`), 1, "the change has waited")
}

func TestRefusedLookups(t *testing.T) {
	f := newCaptureFixture(t, tasks)
	for query, want := range map[string]string{
		`DELETE FROM users`: "syntax error", `UPDATE users SET name = '' RETURNING id`: "syntax error", `PRAGMA user_version = 1`: "syntax error", `ATTACH 'x' AS x`: "syntax error",
		`SELECT 1; SELECT 2`: "more than one statement", `SELECT 1) AS a, (SELECT 2`: "parentheses", `SELECT :hidden`: ":hidden is not a captured column", `SELECT ?`: "? is not",
		`SELECT "typo" FROM users`: "no such column", `SELECT 1 FROM typo`: "no such table",
	} {
		require.ErrorContains(t, f.validateSpec(Spec{Columns: []string{"owner_id"}, Lookup: map[string]string{"x": query}}), want, query)
	}
}

func TestSlowLookups(t *testing.T) {
	testkit.OnlyWhole(t)
	f := newCaptureFixture(t, peopleTable(1))
	f.spec.Lookup = map[string]string{"n": `WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 10000 OR :name = 'endless') SELECT max(i) FROM n`}
	f.start()
	require.Len(t, f.scan(fill(2, 40)), 39, "a part is stored in pieces")
	require.NoError(t, capturestate.Resend(t.Context(), f.db, "t", ""))
	require.Len(t, f.scan(), 40)
	require.Len(t, f.scan(`DELETE FROM t WHERE id > 1`), 39)

	f.table().limits.lookupTimeout = 50 * time.Millisecond
	f.exec(`UPDATE t SET name = 'endless'`)
	require.Contains(t, f.runRound().Reason, "it takes more than 50ms")
	require.Empty(t, f.events())
}

// TestDroppedColumn: the table waits for corrected settings, and then loses no change.
func TestDroppedColumn(t *testing.T) {
	for name, c := range map[string]struct {
		columns string
		renamed renames
		want    string
	}{
		"renamed":           {"x b", renames{"a": "x"}, "1:x 2:xb"},
		"renamed, all":      {"", renames{"a": "x"}, "1:x 2:xb"},
		"not stated":        {"x b", nil, "1:x 2:xb"},
		"dropped":           {"b", nil, "2:b"},
		"dropped, all":      {"", renames{"a": ""}, "2:b"},
		"dropped and added": {"x b", renames{}, "2:b"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newCaptureFixture(t, bits)
			f.start()
			f.exec(alter("RENAME a TO x"))
			f.exec(`UPDATE t SET x = 1 WHERE id = 1; UPDATE t SET x = 0, b = 1 WHERE id = 2`)

			require.Contains(t, f.runRound().Reason, "has lost the captured column a")
			require.Empty(t, f.events())
			require.Equal(t, c.want, f.upgrade("", c.columns, c.renamed))
		})
	}
}

// TestFileThatAppearsLater has new rows only if the application has made it.
func TestFileThatAppearsLater(t *testing.T) {
	old := newCaptureFixture(t, peopleTable(3), `PRAGMA wal_checkpoint(TRUNCATE)`).backUp()[""].data
	for name, want := range map[string]int{"copied": 0, "made": 3} {
		f := newCaptureFixture(t)
		require.NoError(t, f.app.Close())
		f.path = filepath.Join(t.TempDir(), "app.db")
		f.open()
		require.True(t, f.runRound().Absent)
		require.NoError(t, os.WriteFile(f.path, nil, 0o600))
		require.True(t, f.runRound().Absent)
		if name == "copied" {
			require.NoError(t, os.WriteFile(f.path, old, 0o600))
		} else {
			f.connect()
			f.exec(`CREATE TABLE migrations (name)`)
			require.True(t, f.runRound().Absent)
			f.exec(peopleTable(3))
		}
		require.Len(t, f.scan(), want, name)
		require.EqualValues(t, 3, f.stored().Rows)
	}
}

// rebuild replaces the table t by one with other columns.
func rebuild(columns, selected string) string {
	return `BEGIN; CREATE TABLE new (` + columns + `); INSERT INTO new SELECT ` + selected + ` FROM t; DROP TABLE t; ALTER TABLE new RENAME TO t; COMMIT;`
}

// TestMigrationNeverChoosesAKey: the key stays or is renamed, or else the table fails.
func TestMigrationNeverChoosesAKey(t *testing.T) {
	const primary, unique = "id INTEGER PRIMARY KEY, token, v", "id UNIQUE, token, v"
	for name, c := range map[string]struct{ columns, migration, key string }{
		"other primary key":      {primary, rebuild("token PRIMARY KEY, v", "token, v"), ""},
		"other rowid":            {primary, rebuild("token INTEGER PRIMARY KEY, v", "token, v"), ""},
		"other key without rows": {primary, `DELETE FROM t;` + rebuild("token PRIMARY KEY, v", "token, v"), ""},
		"other index":            {unique, rebuild("id, token UNIQUE, v", "*"), ""},
		"primary key is added":   {unique, rebuild("id UNIQUE, token PRIMARY KEY, v", "*"), "id"},
		"renamed":                {unique, alter("RENAME id TO pk"), "pk"},
		"renamed, rows deleted":  {unique, alter("RENAME id TO pk") + `DELETE FROM t WHERE pk > 1`, "pk"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newCaptureFixture(t, `CREATE TABLE t (`+c.columns+`); INSERT INTO t VALUES (1, 3, 0), (2, 7001, 0), (3, 7002, 0)`)
			f.spec = Spec{Table: "t", Columns: []string{"v"}, Existing: Skip}
			f.start()
			if f.exec(c.migration); c.key == "" {
				require.Contains(t, f.runRound().Reason, "no longer has a unique index on its key id; set key to [token]")
				require.Empty(t, f.events())
				return
			}
			require.NotContains(t, strings.Join(f.changes(), " "), "ated")
			require.Empty(t, f.start())
			require.Equal(t, []string{"deleted 1"}, f.changes(`DELETE FROM t WHERE `+c.key+` = 1`))
		})
	}
}

func TestDeletionAfterARenamedKey(t *testing.T) {
	f := newCaptureFixture(t, bookmarks)
	f.spec = Spec{Table: "t", Columns: []string{"title"}, Key: []string{"url"}, Existing: Skip}
	f.start()
	f.exec(alter("RENAME url TO slug") + `DELETE FROM t WHERE id = 2`)
	f.spec.Key, f.spec.Lookup = []string{"slug"}, map[string]string{"x": "SELECT :slug"}
	f.open()
	events := f.scan()
	require.Len(t, events, 1)
	require.Equal(t, `{"key":{"slug":"b"},"before":{"url":"b","title":"B"},"after":null,"changed":[],"lookup":{"x":"b"}}`, events[0].payload)
	f.spec.Renamed = renames{"url": "slug"}
	require.Empty(t, f.stopAndCheck().IgnoredRenames)
}

func TestNewKeyWithTheSameIDs(t *testing.T) {
	f := newCaptureFixture(t, `CREATE TABLE t (id INTEGER PRIMARY KEY, n UNIQUE, v); INSERT INTO t VALUES (1, 2, 0), (2, 1, 0)`)
	f.spec = Spec{Table: "t", Columns: []string{"v"}, Existing: Skip}
	f.start()
	f.spec.Key = []string{"n"}
	require.Equal(t, []string{"updated 2", "updated 1"}, f.reconfigure())
	require.Empty(t, f.reconfigure())
}

func TestValuesThatBreakAStatement(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(60), `UPDATE t SET name = iif(id = 42, 'no JSON', '{}')`)
	f.spec.Lookup = map[string]string{"a": `SELECT coalesce(:name ->> 'a', 'none')`}
	f.start()
	events := f.scan(`DELETE FROM t WHERE id = 42`)
	require.Len(t, events, 1)
	require.Equal(t, "null", string(events[0].Lookup["a"]))
	f.exec(`UPDATE t SET name = '' WHERE id = 47`)
	require.Contains(t, f.runRound().Reason, "the lookup a fails for row 47", "a row that exists can be corrected")

	f.spec.Lookup, f.spec.Where = nil, `name ->> 'a' IS NULL`
	f.open()
	require.Contains(t, f.runRound().Reason, "`where` expression that fails for row 47: malformed JSON")
	require.Empty(t, f.scan(`UPDATE t SET name = '{}'`))
}
