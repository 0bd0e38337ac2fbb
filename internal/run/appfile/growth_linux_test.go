package appfile_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
)

// insertRows adds rows of 1 KB, whose ids are step apart.
func (fixture *appFixture) insertRows(count int, step int64) {
	fixture.exec(`
		WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?1)
		INSERT INTO outbox (id, aggregate_type, aggregate_id, type, payload)
		SELECT (SELECT coalesce(max(id), 0) FROM outbox) + i * ?2, 'order', i, 'OrderPlaced', json_quote(hex(zeroblob(500)))
		FROM n`, count, step)
}

// Reading, finding and deleting a few rows must not scan the table, whatever ANALYZE has seen of it.
func TestCostDoesNotDependOnTheTable(t *testing.T) {
	const rowCount, maxBytes = 2000, 500_000 // a fifth of the table

	for _, analyzedRows := range []int{0, 1, 2, 5, rowCount} {
		for _, step := range []int64{1, 1 << 40} {
			t.Run(fmt.Sprintf("%d rows analyzed, ids %d apart", analyzedRows, step), func(t *testing.T) {
				fixture := newAppFixture(t, ddl, `CREATE INDEX outbox_event_id ON outbox (event_id)`)
				fixture.insertRows(analyzedRows, step)
				fixture.exec(`ANALYZE`)
				fixture.insertRows(rowCount-analyzedRows, step)
				fixture.exec(`PRAGMA wal_checkpoint(TRUNCATE)`)
				file := fixture.newFile(appfile.Options{Trim: true})
				defer file.Close()

				var batch intake.Batch
				var found []*intake.Row
				var deleted int
				var err error
				bytes := testkit.BytesRead(t, func() {
					batch, err = file.Read(t.Context(), (rowCount-3)*step+1)
					require.NoError(t, err)
					require.Len(t, batch.Rows, 3)

					found, err = file.Find(t.Context(), []int64{rowCount / 2 * step})
					require.NoError(t, err)

					deleted, _, err = file.Remove(t.Context(), []intake.RowRef{batch.Rows[0].Ref(), batch.Rows[1].Ref(), batch.Rows[2].Ref()})
					require.NoError(t, err)
				})

				require.NotNil(t, found[0])
				require.Equal(t, 3, deleted)
				require.Less(t, bytes, maxBytes)
			})
		}
	}
}

// A batch from the start of a long table must not read or sort the rest.
func TestFirstBatchReadsOnlyItsRows(t *testing.T) {
	fixture := newAppFixture(t)
	fixture.insertRows(1, 1)
	fixture.exec(`ANALYZE`)
	fixture.insertRows(3000, 1)
	fixture.exec(`PRAGMA wal_checkpoint(TRUNCATE)`)
	file := fixture.newFile(appfile.Options{})
	defer file.Close()

	bytes := testkit.BytesRead(t, func() {
		batch, err := file.Read(t.Context(), 1)
		require.NoError(t, err)
		require.True(t, batch.HasMore())
	})

	require.Less(t, bytes, 1_500_000)
}
