package standalone

import (
	"bytes"
	"database/sql"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/cli"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// TestTrimObeysTheSettings: trim reads the table as the service does, and deletes nothing while
// outlog.yaml says remove_rows: false.
func TestTrimObeysTheSettings(t *testing.T) {
	folder := t.TempDir()
	path, config := filepath.Join(folder, "app.db"), filepath.Join(folder, "outlog.yaml")
	app, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	_, err = app.Exec(`CREATE TABLE events (n INTEGER PRIMARY KEY AUTOINCREMENT, aggregate_id, type, payload);
		INSERT INTO events (aggregate_id, type, payload) VALUES (1, 'T', '1'), (1, 'T', '2'), (1, 'T', '3')`)
	require.NoError(t, err)
	require.NoError(t, app.Close())

	require.NoError(t, os.Mkdir(platform.DataDirOf(path), 0o700))
	db, err := store.Open(t.Context(), store.Options{Path: node.DatabasePath(platform.DataDirOf(path)), Migrations: []store.Migrations{intake.Migrations}})
	require.NoError(t, err)
	log, err := outbox.Open(t.Context(), db)
	require.NoError(t, err)
	file, err := appfile.New(appfile.Options{Path: path, Table: "events", Columns: map[string]string{"event_id": "n", "aggregate_type": "'order'"}})
	require.NoError(t, err)
	in, err := intake.New(db.Engine(), log.Engine(), file, intake.Options{})
	require.NoError(t, err)
	require.NoError(t, in.Drain(t.Context()))
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), `INSERT INTO outlog_consumers (name, position, start_position, types, created_at, updated_at) VALUES ('crm', 1, 0, '["*"]', 0, 0)`)
		return err
	}))
	require.NoError(t, db.Close())

	for _, c := range [][2]string{{"false", "no rows removed, because remove_rows is false"}, {"true", "app.db: 1 row removed"}} {
		require.NoError(t, os.WriteFile(config, []byte("database: app.db\nremove_rows: "+c[0]+"\n"), 0o600))
		var said bytes.Buffer
		require.Zero(t, run(t.Context(), []string{"trim", "--file", config}, cli.Output{Out: &said, Err: &said}), said.String())
		require.Contains(t, said.String(), c[1])

		var remarks bytes.Buffer
		require.Zero(t, run(t.Context(), []string{"trim", "--file", config, "--json"}, cli.Output{Out: &said, Err: &remarks}))
		require.Empty(t, remarks.String())
	}
}
