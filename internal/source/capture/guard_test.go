package capture

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/source/capturestate"
)

func TestMassDeletionThresholds(t *testing.T) {
	for _, c := range []struct {
		rows, gone int
		held       bool
	}{{99, 99, false}, {100, 100, true}, {150, 99, false}, {199, 100, true}, {200, 100, false}, {400, 201, true}} {
		r := newRig(t, people(c.rows))
		r.start()
		r.exec(`DELETE FROM t WHERE id <= ?`, c.gone)
		require.Equal(t, c.held, r.round().State == capturestate.NeedsAccept, "%+v", c)
		require.Len(t, r.events(), map[bool]int{false: c.gone}[c.held], "%+v", c)
	}
}

func TestMassDeletionIsHeld(t *testing.T) {
	r := newRig(t, people(300))
	r.start()
	_, err := capturestate.Accept(t.Context(), r.db, "t", capturestate.AllDeletions, "")
	require.ErrorIs(t, err, capturestate.ErrNothingToAccept, "consent cannot be given in advance")

	r.exec(`DELETE FROM t; INSERT INTO t VALUES (1, 'admin');` + fill(1000, 1400))
	require.Regexp(t, "299 of its 300 rows are gone.* also has 401 rows with new ids", r.round().Reason)
	require.Len(t, r.events(), 402, "new and changed rows do not wait")
	r.open()
	require.Contains(t, r.round().Reason, "299 of its 300 rows are gone", "the new rows do not count after a restart either")
	require.Empty(t, r.scan(fill(2, 300)), "a table that is refilled needs no consent")
	require.Len(t, r.scan(`DELETE FROM t WHERE id > 1100`), 300)
	require.Len(t, r.scan(`DELETE FROM t WHERE id >= 1000`), 101)
	require.Zero(t, r.stored().HeldDeletions)

	r.exec(`DELETE FROM t WHERE id > 100`)
	require.Equal(t, capturestate.NeedsAccept, r.round().State)
	r.stop()
	n, err := capturestate.Accept(t.Context(), r.db, "t", capturestate.AllDeletions, "cleanup")
	require.NoError(t, err)
	require.EqualValues(t, 200, n)
	require.Len(t, r.start(), 200)

	r.exec(`DELETE FROM t`)
	require.Equal(t, capturestate.NeedsAccept, r.round().State, "the consent is used up")
}

func TestConsentCoversOnlyWhatWasShown(t *testing.T) {
	r := newRig(t, people(1000))
	r.start()
	r.exec(`DELETE FROM t WHERE id > 400`)
	r.round()
	_, err := capturestate.Accept(t.Context(), r.db, "t", capturestate.AllDeletions, "")
	require.NoError(t, err)
	r.exec(`DELETE FROM t WHERE id > 300`)
	require.Equal(t, capturestate.NeedsAccept, r.round().State)
	require.Equal(t, []int64{700, 0}, []int64{r.stored().HeldDeletions, r.stored().AcceptedDeletions})

	_, err = capturestate.Accept(t.Context(), r.db, "t", 600, "")
	require.ErrorIs(t, err, capturestate.ErrMoreDeletions, "the page had shown the earlier number")

	r.exec(fill(301, 400))
	r.round()
	_, err = capturestate.Accept(t.Context(), r.db, "t", capturestate.AllDeletions, "")
	require.NoError(t, err)
	require.Empty(t, r.events())
	require.Len(t, r.scan(`DELETE FROM t WHERE id > 301`), 699, "a few more need no new consent")
}

func TestConsentOutlastsAnInterruption(t *testing.T) {
	r := newRig(t, people(1000))
	r.start()
	r.exec(`DELETE FROM t`)
	r.round()
	_, err := capturestate.Accept(t.Context(), r.db, "t", capturestate.AllDeletions, "")
	require.NoError(t, err)
	r.failAppend(2)
	require.Equal(t, capturestate.Failing, r.round().State)
	require.Len(t, r.start(), 1000)
}

// TestTableEmptiedDuringAScan: the scan has read the first rows by then, and misses fewer than half.
func TestTableEmptiedDuringAScan(t *testing.T) {
	r := newRig(t, people(3000))
	r.start()
	r.open()
	r.atRead(50, `DELETE FROM t WHERE id % 20 < 11`) // too few to merge pages, which the scan would notice
	require.Contains(t, r.round().Reason, "1,650 of its 3,000 rows are gone")
	require.False(t, slices.ContainsFunc(r.events(), func(e event) bool { return e.kind == kindDeleted }))
}

func TestDeletionsSetting(t *testing.T) {
	for mode, want := range map[string]int{Send: 300, Ignore: 0} {
		r := newRig(t, people(300))
		r.spec.Deletions = mode
		r.start()
		require.Len(t, r.scan(`DELETE FROM t`), want)
		require.Zero(t, r.stored().Rows)
		require.Equal(t, []string{"created 1"}, r.changes(fill(1, 1)))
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
			r := newRig(t, schema)
			if c.replace && platform.FileID(r.path) == "" {
				t.Skip("this file system does not identify its files")
			}
			empty := r.backUp()
			r.exec(fill(1, 40) + `WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ` + c.others + `) INSERT INTO other SELECT i, '' FROM n`)
			full := r.backUp()
			r.spec.Deletions, r.others = c.mode, []Spec{{Table: "other", All: true}}
			r.start()
			r.restore(empty, c.replace)
			for range 2 {
				require.Equal(t, c.held, r.round().State == capturestate.NeedsAccept)
				r.open()
			}
			if c.held {
				r.restore(full, true)
				require.Empty(t, r.scan())
			}
		})
	}
	r := newRig(t, schema, fill(1, 300), `INSERT INTO other SELECT * FROM t; DELETE FROM t WHERE id > 40`)
	r.others = []Spec{{Table: "other", All: true}}
	r.start()
	r.restore(r.backUp(), true)
	require.Len(t, r.scan(`DELETE FROM t`), 40)
}

// TestManyChangesPassTheGuard changes every row.
func TestManyChangesPassTheGuard(t *testing.T) {
	r := newRig(t, people(600))
	r.start()
	got := r.changes(`UPDATE t SET name = upper(name)`)
	require.Len(t, got, 600)
	for i, e := range got {
		require.Equal(t, fmt.Sprint("updated ", i+1), e)
	}
}

// TestOverwrittenFileWithOneTable stays held while the application writes to it.
func TestOverwrittenFileWithOneTable(t *testing.T) {
	for _, stopped := range []bool{false, true} {
		r := newRigOf(t, format{pageSize: 512, encoding: "UTF-8", journal: "delete"}, `CREATE TABLE t (id INTEGER PRIMARY KEY, name)`)
		empty := r.backUp()
		r.exec(fill(1, 90))
		full := r.backUp()
		r.spec.Deletions = Ignore
		r.start()
		if r.restore(empty, false); stopped {
			require.True(t, r.measure().NeedsAccept)
			r.open()
		}
		require.Equal(t, capturestate.NeedsAccept, r.round().State)
		r.exec(fill(1, 1))
		r.open()
		require.Equal(t, capturestate.NeedsAccept, r.round().State)
		r.restore(full, false)
		require.Empty(t, r.scan())
		require.Empty(t, r.scan(`DELETE FROM t`), "the application may empty the table")
	}
}

func TestTablesEmptiedThroughTheLogAreNotHeld(t *testing.T) {
	r := newRig(t, people(5), `CREATE TABLE other (id PRIMARY KEY); INSERT INTO other VALUES (1)`)
	r.others = []Spec{{Table: "other", All: true, Existing: Skip}}
	r.start()
	require.Len(t, r.scan(`DELETE FROM t; DELETE FROM other`), 6)
}

// TestLastRowsAreDeleted while outlog is stopped, which looks like an overwritten file.
func TestLastRowsAreDeleted(t *testing.T) {
	r := newRig(t, people(minRowsForOverwrite-1))
	r.start()
	r.stop()
	r.exec(`DELETE FROM t`)
	require.Len(t, r.start(), minRowsForOverwrite-1)
}
