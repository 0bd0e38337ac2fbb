package capture

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestScansWithoutChangesAreStoredRarely, and in one transaction for all tables.
func TestScansWithoutChangesAreStoredRarely(t *testing.T) {
	r := newRig(t, people(1), `CREATE TABLE sessions (seen)`)
	for i := range 10 {
		r.exec(fmt.Sprintf(`CREATE TABLE other%d (id INTEGER PRIMARY KEY)`, i))
		r.others = append(r.others, Spec{Table: fmt.Sprint("other", i), All: true})
	}
	r.start()
	commitsIn := func(seconds int, statement string) uint64 {
		before := r.db.Stats().Commits.Count
		for range seconds {
			r.capture.saving.at = r.capture.saving.at.Add(-time.Second)
			r.scan(statement)
			r.capture.save(t.Context())
		}
		return r.db.Stats().Commits.Count - before
	}
	const uncaptured = `INSERT INTO sessions VALUES (1)`
	require.InDelta(t, 6, commitsIn(70, uncaptured), 1, "after 1, 2, 4, 8, 16 and 32 s")
	require.InDelta(t, 2, commitsIn(120, uncaptured), 1, "and then once a minute")
	commitsIn(1, `UPDATE t SET name = 'new'`)
	require.Equal(t, r.status().ScannedAt.UnixMicro(), r.stored().ScannedAt.UnixMicro(), "a scan with changes is stored within a second")
}

// TestScanAfterAVacuumIsFree: its cost must not delay the changes that follow it.
func TestScanAfterAVacuumIsFree(t *testing.T) {
	r := newRig(t, people(20000), `DELETE FROM t WHERE id % 7 = 3`)
	r.start()
	before := r.table().credit
	r.exec(`VACUUM`)
	began := time.Now()
	r.eventually(func() bool { return r.round().Scans > 1 })
	require.Less(t, before-r.table().credit, min(r.status().Took, time.Since(began))/2)
}
