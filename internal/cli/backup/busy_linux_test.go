package backup_test

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/cli/backup"
	"outlog/internal/dev/testkit"
	"outlog/internal/maintenance/backups"
	"outlog/internal/run"
	"outlog/node"
	"outlog/store"
)

// The two balances are at both ends of a large file, so a torn copy has a sum other than zero.
const bankSchema = `
	PRAGMA journal_mode = wal;
	CREATE TABLE payer (id INTEGER PRIMARY KEY, balance); INSERT INTO payer VALUES (1, 0);
	CREATE TABLE outbox (id INTEGER PRIMARY KEY AUTOINCREMENT,
		event_id TEXT NOT NULL DEFAULT (hex(randomblob(16))), aggregate_type, aggregate_id, type, payload);
	CREATE TABLE scans (image); INSERT INTO scans VALUES (zeroblob(20000000));
	CREATE TABLE payee (id INTEGER PRIMARY KEY, balance); INSERT INTO payee VALUES (1, 0)`

// busyBank moves money in each of its files, with a new connection and a checkpoint for each request.
const busyBank = `
import sqlite3, sys, time
while True:
    for path in sys.argv[1:]:
        db = sqlite3.connect(path, timeout=60, isolation_level=None)
        db.executescript("""
            PRAGMA synchronous = off; BEGIN IMMEDIATE;
            UPDATE payer SET balance = balance - 1; UPDATE payee SET balance = balance + 1;
            INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('transfer', 1, 'Paid', '{}');
            COMMIT; PRAGMA wal_checkpoint(PASSIVE)""")
        time.sleep(0.002)
        db.close()
`

// The target takes no events, so each row is deleted soon after its import.
const bankSettings = `
database: [app.db, "tenants/*.db"]
dir: log
http: 127.0.0.1:0
capture: { payer: { database: app.db, columns: all } }
backups: { dir: backups, cron: "@every 1s", keep: 100 }
deliver: { crm: { command: ["true"], when: "false", from: beginning } }
`

// startBank runs a busy application and outlog until the test ends.
func startBank(t *testing.T) (config *run.Config) {
	testkit.NeedsPrograms(t, "python3")
	dir := testkit.RealTempDir(t)
	for _, folder := range []string{"tenants", "backups"} {
		require.NoError(t, os.Mkdir(filepath.Join(dir, folder), 0o700))
	}
	files := []string{filepath.Join(dir, "app.db"), filepath.Join(dir, "tenants", "acme.db")}
	for _, path := range files {
		db, err := sql.Open("sqlite", path)
		require.NoError(t, err)
		_, err = db.Exec(bankSchema)
		require.NoError(t, errors.Join(err, db.Close()))
	}

	settings := filepath.Join(dir, run.FileName)
	require.NoError(t, os.WriteFile(settings, []byte(bankSettings), 0o600))
	config, err := run.Read(settings)
	require.NoError(t, err)
	service, err := run.Open(t.Context(), config, run.Options{Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)

	bank := exec.CommandContext(t.Context(), "python3", append([]string{"-c", busyBank}, files...)...)
	require.NoError(t, bank.Start())
	stopped := make(chan error)
	go func() { stopped <- service.Run(t.Context(), func(string) error { return nil }) }()
	t.Cleanup(func() {
		_ = bank.Wait()
		require.NoError(t, errors.Join(<-stopped, service.Close()))
	})
	return config
}

func requireBalanced(t *testing.T, folder string) {
	t.Helper()
	manifest, err := backups.ReadManifest(folder)
	require.NoError(t, err)
	require.NoError(t, manifest.CheckSums(t.Context()))
	require.Len(t, manifest.Apps, 2)

	for _, app := range manifest.Apps {
		db, err := backups.OpenToRead(filepath.Join(folder, app.Name))
		require.NoError(t, err)
		var sum int
		err = db.QueryRow(`SELECT payer.balance + payee.balance FROM payer, payee`).Scan(&sum)
		require.NoError(t, errors.Join(err, db.Close()))
		require.Zero(t, sum, "the copy of %s has half of a transaction", app.Path)
	}
}

func backUpByHand(ctx context.Context, config *run.Config, dir string) error {
	db, err := store.OpenReader(ctx, node.DatabasePath(config.Dir))
	if err != nil {
		return err
	}
	defer db.Close()

	opts := backup.Options{IsRunLog: true, OnProgress: func(int64, int64) {}, OnVerify: func() {}}
	if opts.AppFiles, err = config.AppFilesForCommand(ctx, db); err != nil {
		return err
	}
	_, err = backup.Create(ctx, db, dir, opts)
	return err
}

func TestBackupsOfABusyApplicationAreCommittedStates(t *testing.T) {
	config := startBank(t)

	var regular []backups.Manifest
	require.Eventually(t, func() bool {
		regular, _, _ = backups.List(config.Backups.Dir)
		return len(regular) >= testkit.Sized(3, 10)
	}, testkit.Limit, 20*time.Millisecond)
	byHand := t.TempDir()
	require.NoError(t, backUpByHand(t.Context(), config, byHand))

	require.Greater(t, regular[0].Head, regular[len(regular)-1].Head, "imports have continued")
	for _, m := range regular {
		requireBalanced(t, m.Path)
	}
	requireBalanced(t, byHand)
}
