package capture

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
)

func TestMassDeletionThresholds(t *testing.T) {
	for _, c := range []struct {
		rows, gone int
		held       bool
	}{{99, 99, false}, {100, 100, true}, {150, 99, false}, {199, 100, true}, {200, 100, false}, {400, 201, true}} {
		f := newCaptureFixture(t, peopleTable(c.rows))
		f.start()
		f.exec(`DELETE FROM t WHERE id <= ?`, c.gone)
		require.Equal(t, c.held, f.runRound().State == capturestate.NeedsAccept, "%+v", c)
		require.Len(t, f.events(), map[bool]int{false: c.gone}[c.held], "%+v", c)
	}
}

func TestMassDeletionIsHeld(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(300))
	f.start()
	_, err := capturestate.Accept(t.Context(), f.db, "t", capturestate.AllDeletions, "")
	require.ErrorIs(t, err, capturestate.ErrNothingToAccept, "consent cannot be given in advance")

	f.exec(`DELETE FROM t; INSERT INTO t VALUES (1, 'admin');` + fill(1000, 1400))
	require.Regexp(t, "299 of its 300 rows are gone.* also has 401 rows with new ids", f.runRound().Reason)
	require.Len(t, f.events(), 402, "new and changed rows do not wait")
	f.open()
	require.Contains(t, f.runRound().Reason, "299 of its 300 rows are gone", "the new rows do not count after a restart either")
	require.Empty(t, f.scan(fill(2, 300)), "a table that is refilled needs no consent")
	require.Len(t, f.scan(`DELETE FROM t WHERE id > 1100`), 300)
	require.Len(t, f.scan(`DELETE FROM t WHERE id >= 1000`), 101)
	require.Zero(t, f.stored().HeldDeletions)

	f.exec(`DELETE FROM t WHERE id > 100`)
	require.Equal(t, capturestate.NeedsAccept, f.runRound().State)
	f.stop()
	n, err := capturestate.Accept(t.Context(), f.db, "t", capturestate.AllDeletions, "cleanup")
	require.NoError(t, err)
	require.EqualValues(t, 200, n)
	require.Len(t, f.start(), 200)

	f.exec(`DELETE FROM t`)
	require.Equal(t, capturestate.NeedsAccept, f.runRound().State, "the consent is used up")
}

func TestConsentCoversOnlyWhatWasShown(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(1000))
	f.start()
	f.exec(`DELETE FROM t WHERE id > 400`)
	f.runRound()
	_, err := capturestate.Accept(t.Context(), f.db, "t", capturestate.AllDeletions, "")
	require.NoError(t, err)
	f.exec(`DELETE FROM t WHERE id > 300`)
	require.Equal(t, capturestate.NeedsAccept, f.runRound().State)
	require.Equal(t, []int64{700, 0}, []int64{f.stored().HeldDeletions, f.stored().AcceptedDeletions})

	_, err = capturestate.Accept(t.Context(), f.db, "t", 600, "")
	require.ErrorIs(t, err, capturestate.ErrMoreDeletions, "the page had shown the earlier number")

	f.exec(fill(301, 400))
	f.runRound()
	_, err = capturestate.Accept(t.Context(), f.db, "t", capturestate.AllDeletions, "")
	require.NoError(t, err)
	require.Empty(t, f.events())
	require.Len(t, f.scan(`DELETE FROM t WHERE id > 301`), 699, "a few more need no new consent")
}

func TestConsentOutlastsAnInterruption(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(1000))
	f.start()
	f.exec(`DELETE FROM t`)
	f.runRound()
	_, err := capturestate.Accept(t.Context(), f.db, "t", capturestate.AllDeletions, "")
	require.NoError(t, err)
	f.failAppend(2)
	require.Equal(t, capturestate.Failing, f.runRound().State)
	require.Len(t, f.start(), 1000)
}

// TestTableEmptiedDuringAScan: the scan has read the first rows by then, and misses fewer than half.
func TestTableEmptiedDuringAScan(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(3000))
	f.start()
	f.open()
	f.atRead(50, `DELETE FROM t WHERE id % 20 < 11`) // too few to merge pages, which the scan would notice
	require.Contains(t, f.runRound().Reason, "1,650 of its 3,000 rows are gone")
	require.False(t, slices.ContainsFunc(f.events(), func(e event) bool { return e.kind == kindDeleted }))
}

func TestDeletionsSetting(t *testing.T) {
	for mode, want := range map[string]int{Send: 300, Ignore: 0} {
		f := newCaptureFixture(t, peopleTable(300))
		f.spec.Deletions = mode
		f.start()
		require.Len(t, f.scan(`DELETE FROM t`), want)
		require.Zero(t, f.stored().Rows)
		require.Equal(t, []string{"created 1"}, f.changes(fill(1, 1)))
	}
}

// TestEmptiedFileIsHeld as a whole, but a small table that is emptied in a healthy file is not.
func TestEmptiedFileIsHeld(t *testing.T) {
	const schema = `CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT); CREATE TABLE other (id INTEGER PRIMARY KEY, name TEXT);`
	for name, c := range testkit.SampleOf(map[string]struct {
		others, mode string
		replace      bool
		held         bool
	}{
		"replaced":                       {"5", Hold, true, true},
		"replaced, deletions ignored":    {"5", Ignore, true, true},
		"replaced, deletions sent":       {"5", Send, true, false},
		"overwritten, with many rows":    {"300", Hold, false, true},
		"overwritten, with a few rows":   {"5", Hold, false, true},
		"overwritten, deletions ignored": {"5", Ignore, false, true},
	}) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newCaptureFixture(t, schema)
			if c.replace && platform.FileID(f.path) == "" {
				t.Skip("this file system does not identify its files")
			}
			empty := f.backUp()
			f.exec(fill(1, 40) + `WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ` + c.others + `) INSERT INTO other SELECT i, '' FROM n`)
			full := f.backUp()
			f.spec.Deletions, f.others = c.mode, []Spec{{Table: "other", All: true}}
			f.start()
			f.restore(empty, c.replace)
			for range 2 {
				require.Equal(t, c.held, f.runRound().State == capturestate.NeedsAccept)
				f.open()
			}
			if c.held {
				f.restore(full, true)
				require.Empty(t, f.scan())
			}
		})
	}
	f := newCaptureFixture(t, schema, fill(1, 300), `INSERT INTO other SELECT * FROM t; DELETE FROM t WHERE id > 40`)
	f.others = []Spec{{Table: "other", All: true}}
	f.start()
	f.restore(f.backUp(), true)
	require.Len(t, f.scan(`DELETE FROM t`), 40)
}

// TestManyChangesPassTheGuard changes every row.
func TestManyChangesPassTheGuard(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(600))
	f.start()
	got := f.changes(`UPDATE t SET name = upper(name)`)
	require.Len(t, got, 600)
	for i, e := range got {
		require.Equal(t, fmt.Sprint("updated ", i+1), e)
	}
}

// TestOverwrittenFileWithOneTable stays held while the application writes to it.
func TestOverwrittenFileWithOneTable(t *testing.T) {
	for _, stopped := range []bool{false, true} {
		f := newFixtureWithFormat(t, format{pageSize: 512, encoding: "UTF-8", journal: "delete"}, `CREATE TABLE t (id INTEGER PRIMARY KEY, name)`)
		empty := f.backUp()
		f.exec(fill(1, 90))
		full := f.backUp()
		f.spec.Deletions = Ignore
		f.start()
		if f.restore(empty, false); stopped {
			require.True(t, f.stopAndCheck().NeedsAccept)
			f.open()
		}
		require.Equal(t, capturestate.NeedsAccept, f.runRound().State)
		f.exec(fill(1, 1))
		f.open()
		require.Equal(t, capturestate.NeedsAccept, f.runRound().State)
		f.restore(full, false)
		require.Empty(t, f.scan())
		require.Empty(t, f.scan(`DELETE FROM t`), "the application may empty the table")
	}
}

func TestTablesEmptiedThroughTheLogAreNotHeld(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(5), `CREATE TABLE other (id PRIMARY KEY); INSERT INTO other VALUES (1)`)
	f.others = []Spec{{Table: "other", All: true, Existing: Skip}}
	f.start()
	require.Len(t, f.scan(`DELETE FROM t; DELETE FROM other`), 6)
}

// TestLastRowsAreDeleted while outlog is stopped, which looks like an overwritten file.
func TestLastRowsAreDeleted(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(minRowsForOverwrite-1))
	f.start()
	f.stop()
	f.exec(`DELETE FROM t`)
	require.Len(t, f.start(), minRowsForOverwrite-1)
}
