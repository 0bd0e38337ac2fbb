package capture

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/pages"
	"outlog/internal/dev/testkit"
)

// TestOnlyChangedPagesAreRead counts the transactions of a scan, of which a whole table needs 100.
func TestOnlyChangedPagesAreRead(t *testing.T) {
	for journal, method := range testkit.SampleOf(map[string]Method{"wal": ByWAL, "delete": BySweep}) {
		for _, suffix := range []string{"", "WITHOUT ROWID"} {
			f := newFixtureWithFormat(t, format{pageSize: 512, encoding: "UTF-16le", journal: journal}, `CREATE TABLE other (a); CREATE TABLE t (id INT PRIMARY KEY, name) `+suffix+`;`+fill(1, 3000))
			f.start()
			for statement, events := range map[string]int{`UPDATE t SET name = '' WHERE id = 1234`: 1, `DELETE FROM t WHERE id = 7`: 1, fill(5000, 5000): 1, `INSERT INTO other VALUES (1)`: 0} {
				before := f.table().readCount
				require.Len(t, f.scan(statement), events)
				require.LessOrEqual(t, f.table().readCount-before, int64(1+7*events), statement)
			}
			if journal == "wal" {
				f.exec(`INSERT INTO other VALUES (1)`)
				f.capture.pollChanges(t.Context())
				require.False(t, f.table().changes.Incomplete, "the write-ahead log suffices")
			}
			require.Equal(t, method, f.stopAndCheck().Method)
		}
	}
}

// TestVacuumLeavesTheCopyAlone, although it renumbers and refills every page.
func TestVacuumLeavesTheCopyAlone(t *testing.T) {
	for _, table := range []string{`(id INTEGER PRIMARY KEY, name)`, `(id TEXT PRIMARY KEY, name)`, `(id TEXT PRIMARY KEY, name) WITHOUT ROWID`} {
		f := newCaptureFixture(t, `CREATE TABLE t `+table+`;`+fill(1, 600)+`DELETE FROM t WHERE id % 3 = 0`)
		f.start()
		f.refuse = func() error { return fmt.Errorf("the copy of %s was written", table) }
		require.Empty(t, f.scan(`VACUUM`))
	}
}

// TestLargeValuesThatAreNotCaptured make every page a suspect, unless they are captured.
func TestLargeValuesThatAreNotCaptured(t *testing.T) {
	for column, method := range map[string]Method{"name": ByRows, "photo": ByWAL} {
		f := newFixtureWithFormat(t, format{pageSize: 4096, encoding: "UTF-8", journal: "wal"}, peopleTable(60), alter("ADD photo"), `UPDATE t SET photo = zeroblob(100000)`)
		f.spec = Spec{Table: "t", Columns: []string{column}, Existing: Send}
		require.Len(t, f.start(), 60)
		require.Equal(t, []string{"updated 50", "deleted 3"}, f.changes(`UPDATE t SET name = '', photo = zeroblob(100001) WHERE id = 50; DELETE FROM t WHERE id = 3`))
		m := f.stopAndCheck()
		require.Equal(t, method, m.Method)
		require.Equal(t, method == ByRows, m.FallbackReason == pages.ErrTooCostly.Error())
		require.EqualValues(t, 59, m.Rows)
	}
}

// TestPagesThatCannotBeRead, because a table of the application hides sqlite_dbpage.
func TestPagesThatCannotBeRead(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(100), `PRAGMA writable_schema = on; CREATE TABLE sqlite_dbpage (a); PRAGMA writable_schema = off`)
	f.start()
	require.Contains(t, f.table().walker.fallbackReason, pages.ErrInvalidPage.Error())
	require.Equal(t, []string{"updated 50", "deleted 3"}, f.changes(`UPDATE t SET name = '' WHERE id = 50; DELETE FROM t WHERE id = 3`))
}

// TestDamagedFile overwrites one byte of a page's header or cell pointers, or clears a page. No row
// has changed, so there must be an error or no event. Damage to a value is a change like any other.
func TestDamagedFile(t *testing.T) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	for _, suffix := range []string{"", " WITHOUT ROWID"} {
		f := newFixtureWithFormat(t, format{pageSize: 512, encoding: "UTF-8", journal: "delete"}, `CREATE TABLE t (id INTEGER PRIMARY KEY, name)`+suffix+`;`+fill(1, 300))
		data, failures := f.backUp()[""].data, 0
		for n := range testkit.Sized(16, 400) {
			f.start()
			damaged, page, offset, value := slices.Clone(data), 1+random.IntN(len(data)/512-1), random.IntN(25), byte(random.IntN(1<<random.IntN(9)))
			if n%8 == 0 { // one cell fewer, which SQLite reads without an error
				offset, value = 4, data[512*page+4]-1
			}
			if offset == 24 {
				clear(damaged[512*page:][:512])
			} else {
				damaged[512*page+offset] = value
			}
			f.restore(backup{"": {data: damaged}}, true)
			if f.runRound().State == capturestate.Failing {
				failures++
			}
			require.Empty(t, f.events(), "page %d has %d at %d", page+1, value, offset)
			f.restore(backup{"": {data: data}}, true)
			require.Empty(t, f.scan())
		}
		require.Greater(t, failures, 10)
	}
}

// TestLargeValuesAreJudgedByTheWholeTable, wherever they are. A captured value that follows one is
// overwritten in its overflow page.
func TestLargeValuesAreJudgedByTheWholeTable(t *testing.T) {
	testkit.OnlyWhole(t)
	for _, c := range []struct {
		from, to int
		journal  string
		method   Method
	}{{1, 60, "wal", ByWAL}, {1, 60, "delete", BySweep}, {2941, 3000, "wal", ByWAL}, {1, 90, "wal", ByRows}, {2911, 3000, "wal", ByRows}} {
		f := newFixtureWithFormat(t, format{pageSize: 4096, encoding: "UTF-8", journal: c.journal}, peopleTable(3000), alter("ADD photo", "ADD note"))
		f.exec(`UPDATE t SET photo = zeroblob(100000), note = 'a' WHERE id BETWEEN ? AND ?`, c.from, c.to)
		f.spec = Spec{Table: "t", Columns: []string{"note"}, Existing: Skip}
		f.start()
		for _, note := range []string{"b", "c"} {
			f.exec(`UPDATE t SET note = ? WHERE id = ?`, note, c.to-5)
			require.Equal(t, []string{fmt.Sprint("updated ", c.to-5)}, f.changes(), c)
		}
		m := f.stopAndCheck()
		require.Equal(t, c.method, m.Method, c)
		require.EqualValues(t, 3000, m.Rows, c)
	}
}
