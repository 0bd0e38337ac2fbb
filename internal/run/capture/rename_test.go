package capture

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin/capturestate"
	"outlog/internal/dev/testkit"
)

type renames = map[string]string

// bits has a row for each combination of a and b, whose id is 2a + b.
const bits = `CREATE TABLE t (id INTEGER PRIMARY KEY, a, b); INSERT INTO t VALUES (0, 0, 0), (1, 0, 1), (2, 1, 0), (3, 1, 1)`

// alter returns a statement for each of the clauses.
func alter(clauses ...string) string {
	return "ALTER TABLE t " + strings.Join(clauses, "; ALTER TABLE t ") + ";"
}

// stopAndCheck stops the service, and returns what `outlog check` finds.
func (f *captureFixture) stopAndCheck() Measurement {
	records, err := capturestate.ReadRecords(f.t.Context(), f.db.Reader())
	require.NoError(f.t, err)
	f.stop()
	file := f.reader()
	defer file.Close()
	m, err := Measure(f.t.Context(), file, f.spec, f.db, records[0])
	require.NoError(f.t, err)
	return m
}

// upgrade migrates the table and restarts. It returns each update as its id and changed columns.
func (f *captureFixture) upgrade(statements, columns string, renamed renames) string {
	f.t.Helper()
	f.exec(statements)
	f.spec.Columns, f.spec.All, f.spec.Renamed = strings.Fields(columns), columns == "", renamed
	announced := f.stopAndCheck().Updates
	f.open()
	var list []string
	for _, e := range f.scan() {
		list = append(list, e.id+":"+strings.Join(e.Changed, ""))
	}
	require.Len(f.t, list, int(announced))
	return strings.Join(list, " ")
}

func TestRenamedColumns(t *testing.T) {
	const edit = `UPDATE t SET a = 1 WHERE id = 1;`
	both, swap := alter("RENAME a TO x", "RENAME b TO y"), alter("RENAME a TO z", "RENAME b TO a", "RENAME z TO b")
	replace := alter("DROP a", "ADD x DEFAULT 1")
	for name, c := range testkit.SampleOf(map[string]struct {
		statements, columns string
		renamed             renames
		want                string
	}{
		"not stated":            {edit + both, "x y", nil, "1:xy 2:xy"},
		"stated":                {edit + both, "x y", renames{"a": "x", "b": "y"}, "1:x"},
		"stated in other case":  {edit + both, "x y", renames{"A": "X", "B": "y"}, "1:x"},
		"all columns":           {edit + both, "", renames{"a": "x", "b": "y"}, "1:x"},
		"all, and one dropped":  {edit + alter("DROP b"), "", renames{"b": ""}, "1:a"},
		"mistyped old name":     {edit + both, "x y", renames{"aa": "x", "b": "y"}, "1:x"},
		"mistyped new name":     {edit + both, "x y", renames{"a": "xx", "b": "y"}, "1:x"},
		"two lost, one gained":  {edit + alter("RENAME a TO x", "DROP b"), "x", nil, "1:x 2:x"},
		"the rest was dropped":  {edit + alter("RENAME a TO x", "DROP b", "ADD y"), "x y", renames{"a": "x"}, "1:x"},
		"replaced, not stated":  {replace, "x b", nil, "0:x 1:x"},
		"replaced":              {replace, "x b", renames{}, ""},
		"only the case":         {edit + alter("RENAME a TO A", "RENAME b TO B"), "a b", nil, "1:A"},
		"key":                   {edit + alter("RENAME id TO pk", "ADD x"), "a b x", nil, "1:a"},
		"key, stated":           {edit + alter("RENAME id TO pk", "RENAME a TO x"), "x b", renames{"id": "pk", "a": "x"}, "1:x"},
		"swap":                  {swap, "a b", renames{"a": "b", "b": "a"}, "1:ab 2:ab"},
		"swap that edits hide":  {swap + `UPDATE t SET a = b, b = a`, "a b", renames{"a": "b", "b": "a"}, "1:ab 2:ab"},
		"chain that edits hide": {alter("RENAME b TO x", "RENAME a TO b") + `UPDATE t SET b = x`, "b x", renames{"a": "b", "b": "x"}, "1:b 2:b"},
		"old column stays":      {alter("ADD x") + `UPDATE t SET x = a; UPDATE t SET x = 1 WHERE id = 1`, "x b", renames{"a": "x"}, "1:x"},
		"old name used again":   {edit + alter("RENAME a TO x", "ADD a"), "x b", renames{"a": "x"}, "1:x"},
	}) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newCaptureFixture(t, bits)
			f.start()
			require.Equal(t, c.want, f.upgrade(c.statements, c.columns, c.renamed))
			require.Equal(t, strings.HasPrefix(name, "mistyped"), f.logLines.With("entries of renamed are ignored") == 1)
			require.False(t, f.stopAndCheck().Migrated)
			require.Empty(t, f.start(), "the setting stays in the file")
			require.Empty(t, f.upgrade("", c.columns, nil), "the setting is removed")
		})
	}
}

// TestRenamedAppliesOnce, and says nothing about the next migration.
func TestRenamedAppliesOnce(t *testing.T) {
	f := newCaptureFixture(t, bits)
	f.start()
	require.Empty(t, f.upgrade(alter("DROP b", "ADD c DEFAULT 1"), "a c", renames{}))
	require.Equal(t, "1:x", f.upgrade(`UPDATE t SET a = 1 WHERE id = 1;`+alter("RENAME a TO x"), "x c", renames{}))
	require.Empty(t, f.upgrade(alter("DROP c", "ADD d DEFAULT 2"), "x d", renames{"c": ""}))
	require.Empty(t, f.upgrade(alter("RENAME x TO y"), "y d", renames{"c": "", "x": "y"}))
	require.Empty(t, f.upgrade(alter("RENAME y TO x"), "x d", renames{"x": "y", "y": "x"}))
	require.Equal(t, "1:y", f.upgrade(`UPDATE t SET x = 0 WHERE id = 1;`+alter("RENAME x TO y", "RENAME d TO e"), "y e", renames{"x": "y", "y": "x", "d": "e"}))
	require.Zero(t, f.logLines.With("entries of renamed are ignored"))
}

// TestRenamedAfterAnInterruption: the operator stops a flood of updates, and then states a chain.
func TestRenamedAfterAnInterruption(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(100), alter("ADD b"), `UPDATE t SET b = name`, alter("ADD c DEFAULT 1"))
	f.start()
	f.exec(alter("RENAME b TO x", "RENAME name TO b", "DROP c", "ADD y DEFAULT 2") + `UPDATE t SET x = 0 WHERE id = 1`)
	f.spec = Spec{Table: "t", Columns: []string{"b", "x", "y"}}
	f.open()
	f.failAppend(3)
	require.Equal(t, capturestate.Failing, f.runRound().State)
	require.NotEmpty(t, f.events())
	require.Equal(t, "100:b", f.upgrade(`UPDATE t SET b = '' WHERE id = 100`, "b x y", renames{"name": "b", "b": "x"}))
}

// TestBeforeHasOnlyCapturedColumns: a column that has left the table is sent only if renamed says
// that it is still captured.
func TestBeforeHasOnlyCapturedColumns(t *testing.T) {
	replace := alter("DROP b", "ADD x")
	for name, c := range map[string]struct {
		statements, columns string
		renamed             renames
		want                string
	}{
		"dropped":              {alter("DROP b"), "a", nil, "a id"},
		"stated as dropped":    {replace, "a x", renames{"b": ""}, "a id"},
		"nothing was renamed":  {replace, "a x", renames{}, "a id"},
		"not stated":           {replace, "a x", nil, "a id"},
		"renamed":              {alter("RENAME b TO x"), "a x", renames{"b": "x"}, "a b id"},
		"renamed and unlisted": {alter("RENAME b TO x"), "a", renames{"b": "x"}, "a id"},
		"other case":           {alter("RENAME b TO B"), "a b", nil, "a b id"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newCaptureFixture(t, bits)
			f.start()
			f.exec(c.statements + `UPDATE t SET a = 5 WHERE id = 1; DELETE FROM t WHERE id = 2`)
			f.spec = Spec{Table: "t", Columns: strings.Fields(c.columns), Renamed: c.renamed}
			f.open()
			events := f.scan()
			require.GreaterOrEqual(t, len(events), 2)
			for _, e := range events {
				require.Equal(t, strings.Fields(c.want), slices.Sorted(maps.Keys(e.Before)), e.payload)
			}
		})
	}
}
