package integrity_test

import (
	"database/sql"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite"

	"outlog/internal/base/integrity"
)

// redefine changes a definition without its data. The file then looks like that of an application that has other
// functions or collations than outlog.
func redefine(from, to string) string {
	return `PRAGMA writable_schema = on; UPDATE sqlite_schema SET sql = replace(sql, '` + from + `', '` + to + `');`
}

const people = `
	CREATE TABLE people (name TEXT, city TEXT);
	WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300)
	INSERT INTO people SELECT iif(i % 2, 'Ada', 'ada') || i, 'Ada' || i FROM n;`

func create(t *testing.T, script string) (path string) {
	path = filepath.Join(t.TempDir(), "app.db")
	db, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	_, err = db.Exec(script)
	require.NoError(t, err)
	require.NoError(t, db.Close())
	return path
}

func check(t *testing.T, path string) (integrity.Report, error) {
	db, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	defer db.Close()

	report, err := integrity.Check(t.Context(), db)
	if err != nil {
		return report, err
	}
	err = report.AddForeignKeys(t.Context(), db)
	return report, err
}

func TestFindingsOfASoundFile(t *testing.T) {
	cases := []struct{ name, script, want string }{
		{"none", people + `CREATE INDEX plain ON people (name)`, ""},
		{"an expression", people + `CREATE INDEX odd ON people (upper(name));` + redefine("upper", "lower"), "index odd"},
		{"a WHERE", people + `CREATE INDEX odd ON people (name) WHERE rowid > 9;` + redefine("> 9", "> 5"), "index odd"},
		{"a collation", people + `CREATE INDEX odd ON people (name COLLATE RTRIM);` + redefine("RTRIM", "NOCASE"), "index odd"},
		{
			name:   "a generated column",
			script: people + `ALTER TABLE people ADD shout AS (upper(name)); CREATE INDEX odd ON people (shout);` + redefine("upper", "lower"),
			want:   "index odd",
		},
		{
			name: "a key with a collation",
			script: `CREATE TABLE tags (name TEXT COLLATE RTRIM PRIMARY KEY) WITHOUT ROWID; INSERT INTO tags VALUES ('B'), ('a');` +
				redefine("RTRIM", "NOCASE"),
			want: "PRIMARY KEY order",
		},
		{
			name:   "a virtual table",
			script: `CREATE VIRTUAL TABLE notes USING fts5 (body); INSERT INTO notes VALUES ('tea'); UPDATE notes_content SET c0 = 'milk'`,
			want:   "notes",
		},
		{"a CHECK", `CREATE TABLE t (n CHECK (n > 1)); INSERT INTO t VALUES (2);` + redefine("> 1", "> 5"), "CHECK"},
		{"a foreign key", `CREATE TABLE a (id PRIMARY KEY); CREATE TABLE b (a REFERENCES a); INSERT INTO b VALUES (1)`, "foreign key"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			report, err := check(t, create(t, c.script))

			require.NoError(t, err)
			require.Equal(t, c.want == "", report.Findings() == "")
			require.Contains(t, report.Findings(), c.want)
		})
	}
}

func TestTablesThatNeedTheApplicationAreSkipped(t *testing.T) {
	script := people + `CREATE INDEX odd ON people (name COLLATE RTRIM); CREATE VIRTUAL TABLE v USING fts5 (body);` +
		redefine("RTRIM", "turkish") + redefine("fts5", "vec0")

	report, err := check(t, create(t, script))

	require.NoError(t, err)
	require.Contains(t, report.Skipped, "people")
}

func TestDamage(t *testing.T) {
	const plainIndex = `CREATE INDEX plain ON people (name);`
	contradictPlainIndex := redefine("plain ON people (name)", "plain ON people (city)")
	cases := []struct{ name, script, want string }{
		{"a plain index", people + plainIndex + contradictPlainIndex, "index plain"},
		{
			name: "a plain index behind hundreds of harmless findings",
			script: people + `UPDATE people SET city = name WHERE rowid < 290; CREATE INDEX odd ON people (upper(name));` +
				plainIndex + redefine("upper", "lower") + contradictPlainIndex,
			want: "index plain",
		},
		{
			name: "a plain index next to a table that needs the application",
			script: people + plainIndex + `CREATE TABLE a (n); CREATE INDEX odd ON a (n COLLATE RTRIM);` +
				redefine("RTRIM", "turkish") + contradictPlainIndex,
			want: "index plain",
		},
		{
			name:   "a constraint of outlog's own table",
			script: `CREATE TABLE outlog_meta (n CHECK (n > 1)); INSERT INTO outlog_meta VALUES (2);` + redefine("> 1", "> 5"),
			want:   "CHECK",
		},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			_, err := check(t, create(t, c.script))

			require.True(t, integrity.IsDamage(err), "%v", err)
			require.ErrorContains(t, err, c.want)
		})
	}

	for name, definition := range map[string]string{"an expression": "lower(name)", "an unknown function": "soundslike(name)"} {
		t.Run("a page of an index with "+name, func(t *testing.T) {
			path := create(t, people+`CREATE INDEX odd ON people (upper(name));`+redefine("upper(name)", definition))
			content, err := os.ReadFile(path)
			require.NoError(t, err)
			content[len(content)-4096] = 0xff // the type of the last page
			require.NoError(t, os.WriteFile(path, content, 0o600))

			_, err = check(t, path)

			require.Error(t, err)
		})
	}
}
