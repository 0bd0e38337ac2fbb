package standalone

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/store"
)

// TestUntrustedTextIsEscaped: text that another program stored is escaped for the terminal, and quoted
// in suggested commands.
func TestUntrustedTextIsEscaped(t *testing.T) {
	enterWorkingDir(t, func(dir string) { createSettledDir(t, dir) })
	db, err := store.Open(t.Context(), store.Options{Path: "data/outlog.db", NoMigrate: true})
	require.NoError(t, err)
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
		for _, query := range []string{
			`INSERT INTO outbox (event_id, aggregate_type, aggregate_id, aggregate_version, previous_position, type, payload, created_at)
				VALUES ('$(touch x)' || char(27) || ']0;AAAAAAAAAAAA', 'a', char(27), 1, 0, char(27), x'1b', 0)`,
			`INSERT INTO outlog_consumers (name, position, start_position, types, paused, created_at, updated_at) VALUES ('$(x)' || char(27), 0, 0, '[]', 1, 0, 0)`,
			`INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, last_error, fingerprint, parked_at)
				SELECT '$(x)' || char(27), event_id, position, aggregate_type, aggregate_id, 'dead', char(27), char(27), 1 FROM outbox WHERE aggregate_type = 'a'`,
		} {
			if _, err := tx.ExecContext(t.Context(), query); err != nil {
				return err
			}
		}
		return nil
	}))
	require.NoError(t, db.Close())
	for _, line := range []string{"events --payload", "explain 4", "explain \x1b", "deliveries", "deliveries --group", "targets list", "status", "doctor", "prune --through 4 --dry-run"} {
		c := call(t, t.Context(), line+" --dir data")
		said := c.stdout + c.stderr
		require.NotContains(t, said, "\x1b", line)
		require.NotRegexp(t, "`outlog [^`']*\\$\\(", said, line)
	}
}
