package appfile_test

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
)

// TestReadAfterPowerCut reads the file before the application has recovered its -wal, and afterwards.
func TestReadAfterPowerCut(t *testing.T) {
	const insert = `INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', 1, 'Placed', '{}')`

	shared := newAppFixture(t)
	shared.disconnect()
	for _, remains := range testkit.AllRemains() {
		t.Run(remains.Name, func(t *testing.T) {
			fixture := *shared
			fixture.t = t
			remains.Leave(t, fixture.path, `DELETE FROM outbox; `+insert, insert)
			wal, err := os.ReadFile(fixture.path + "-wal")
			require.NoError(t, err)
			file := fixture.newFile(appfile.Options{})
			defer file.Close()
			countRows := func() int {
				batch, err := file.Read(t.Context(), 1)
				require.NoError(t, err)
				return len(batch.Rows)
			}

			require.Equal(t, 1, countRows())
			require.Equal(t, 1, countRows(), "the first read may have created a -shm")
			walAfter, err := os.ReadFile(fixture.path + "-wal")
			require.NoError(t, err)
			require.Equal(t, wal, walAfter, "only the application recovers its -wal")

			fixture.connect()
			defer fixture.disconnect()
			fixture.exec(insert)
			require.Equal(t, 2, countRows())
		})
	}
}
