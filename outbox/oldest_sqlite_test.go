package outbox_test

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/store"
)

// TestOldestSQLite uses the database as another program does, with the oldest SQLite that the manual promises.
func TestOldestSQLite(t *testing.T) {
	shell := os.Getenv("OUTLOG_TEST_OLDEST_SQLITE")
	if shell == "" {
		testkit.RunsElsewhere(t, "OUTLOG_TEST_OLDEST_SQLITE is not set; `.ci/run sqlite` runs this test")
	}
	path := t.TempDir() + "/outlog.db"
	db, err := store.Open(t.Context(), store.Options{Path: path})
	require.NoError(t, err)
	defer db.Close()
	log, err := outbox.Open(t.Context(), db)
	require.NoError(t, err)

	command := exec.CommandContext(t.Context(), shell, "-bail", path)
	command.Stdin = strings.NewReader(`.timeout 60000
		INSERT INTO outbox_append (aggregate_type, aggregate_id, type, payload, headers) VALUES
			('order', '1', 'Placed', '{}', '{}'),
			('order', '1', 'Cancelled', '{}', json_object('not_before', strftime('%Y-%m-%dT%H:%M:%SZ', 'now', '+1 day'))),
			('order', '1', 'Paid', '{}', json_object('outlog_supersedes', strftime('%Y-%m-%dT%H:%M:%fZ', 'now')));
		SELECT count(*) FROM outbox_status;
		PRAGMA integrity_check;`)
	output, err := command.CombinedOutput()

	require.NoError(t, err, "%s", output)
	require.Equal(t, "2\nok\n", string(output))
	records, err := log.Aggregate(t.Context(), outbox.Aggregate{Type: "order", ID: "1"})
	require.NoError(t, err)
	require.Len(t, records, 2)
	require.Equal(t, "Paid", records[1].Type)
}
