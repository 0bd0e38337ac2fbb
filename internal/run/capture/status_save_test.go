package capture

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin/capturestate"
	"outlog/internal/dev/testkit"
)

// TestScansWithoutChangesAreStoredRarely, and in one transaction for all tables.
func TestScansWithoutChangesAreStoredRarely(t *testing.T) {
	f := newCaptureFixture(t, peopleTable(1), `CREATE TABLE sessions (seen)`)
	for i := range 10 {
		f.exec(fmt.Sprintf(`CREATE TABLE other%d (id INTEGER PRIMARY KEY)`, i))
		f.others = append(f.others, Spec{Table: fmt.Sprint("other", i), All: true})
	}
	f.start()
	commitsIn := func(seconds int, statement string) uint64 {
		before := f.db.Stats().Commits.Count
		for range seconds {
			for _, table := range f.capture.tables {
				table.saveSchedule.lastSavedAt = table.saveSchedule.lastSavedAt.Add(-time.Second)
			}
			f.scan(statement)
			f.capture.saveAndSchedule(t.Context())
		}
		return f.db.Stats().Commits.Count - before
	}
	const uncaptured = `INSERT INTO sessions VALUES (1)`
	require.InDelta(t, 6, commitsIn(70, uncaptured), 1, "after 1, 2, 4, 8, 16 and 32 s")
	require.InDelta(t, 2, commitsIn(120, uncaptured), 1, "and then once a minute")
	commitsIn(1, `UPDATE t SET name = 'new'`)
	require.Equal(t, f.status().ScannedAt.UnixMicro(), f.stored().ScannedAt.UnixMicro(), "a scan with changes is stored within a second")

	times := map[time.Time]bool{}
	for range 20 {
		commitsIn(1, `UPDATE t SET name = random()`)
		other, err := capturestate.Find(t.Context(), f.db.Reader(), "other0")
		require.NoError(t, err)
		times[*other.ScannedAt] = true
	}
	require.LessOrEqual(t, len(times), 2, "the scans of the other tables are still stored rarely")
}

// TestUnchangedTablesCostNoQuery counts allocations, of which a query needs dozens.
func TestUnchangedTablesCostNoQuery(t *testing.T) {
	testkit.OnlyWhole(t)
	for journal, most := range map[string]float64{"wal": 10, "delete": 30} {
		allocations := func(others int) float64 {
			f := newFixtureWithFormat(t, format{pageSize: 512, encoding: "UTF-8", journal: journal}, peopleTable(1))
			for i := range others {
				f.exec(fmt.Sprintf(`CREATE TABLE other%d (id INTEGER PRIMARY KEY)`, i))
				f.others = append(f.others, Spec{Table: fmt.Sprint("other", i), All: true})
			}
			f.start()
			return testing.AllocsPerRun(10, func() { require.Len(t, f.scan(`UPDATE t SET name = random()`), 1) })
		}
		require.Less(t, (allocations(30)-allocations(0))/30, most, journal)
	}
}

// TestOtherDefinitionUnderTheSameSchemaVersion: the table's pages are the same in both files.
func TestOtherDefinitionUnderTheSameSchemaVersion(t *testing.T) {
	file := func(columns string) *captureFixture {
		return newFixtureWithFormat(t, format{pageSize: 512, encoding: "UTF-8", journal: "delete"}, `CREATE TABLE t (id INTEGER PRIMARY KEY, `+columns+`); INSERT INTO t VALUES (1, 2, 3)`)
	}
	f := file("a, b")
	f.start()
	f.restore(file("b, a").backUp(), true)
	require.Equal(t, []string{"updated 1"}, f.changes())
}

// TestScanAfterAVacuumIsFree: its cost must not delay the changes that follow it.
func TestScanAfterAVacuumIsFree(t *testing.T) {
	testkit.OnlyWhole(t)
	f := newCaptureFixture(t, peopleTable(20000), `DELETE FROM t WHERE id % 7 = 3`)
	f.start()
	f.exec(`VACUUM`)

	creditBefore, usedBefore := f.table().credit, processorTime()
	f.eventually(func() bool { return f.runRound().Scans > 1 })

	charged, used := creditBefore-f.table().credit, processorTime()-usedBefore
	require.Less(t, charged, used/2, "only the polls are charged")
}
