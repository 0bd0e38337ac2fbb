package restore

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/base/sqlitefile"
	"outlog/internal/dev/testkit"
	"outlog/internal/maintenance/backups"
	"outlog/internal/run"
	"outlog/internal/run/installation"
)

func TestMain(m *testing.M) {
	if dir := os.Getenv(powerCutDir); dir != "" {
		if err := backUpAndRestore(machine(dir)); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	m.Run()
}

const appSchema = `
	PRAGMA journal_mode = wal;
	CREATE TABLE IF NOT EXISTS outbox (id INTEGER PRIMARY KEY AUTOINCREMENT,
		event_id TEXT NOT NULL DEFAULT (hex(randomblob(16))), aggregate_type, aggregate_id, type, payload);
	CREATE TABLE IF NOT EXISTS orders (name TEXT);`

// The webhook gets no events, but a generated secret.
const defaultSettings = `
database: app.db
http: 127.0.0.1:0
backups: { dir: backups, cron: "@every 1000000h", keep: 1 }
deliver:
  crm: { webhook: "http://127.0.0.1:9/", types: Never }
`

// machine is a folder with outlog.yaml, an application's file, and a directory for backups.
type machine string

func (m machine) path(names ...string) string {
	return filepath.Join(append([]string{string(m)}, names...)...)
}

func (m machine) install(settings string) error {
	return errors.Join(os.Mkdir(m.path("backups"), 0o700), platform.ReplaceFileDurably(m.path(run.FileName), []byte(settings)))
}

// placeOrder commits an order and its event to one of the application's files, which it creates if necessary.
func (m machine) placeOrder(file, name string) error {
	if err := os.MkdirAll(filepath.Dir(m.path(file)), 0o700); err != nil {
		return err
	}
	db, err := sql.Open("sqlite", m.path(file))
	if err != nil {
		return err
	}

	_, err = db.Exec(appSchema+`BEGIN; INSERT INTO orders VALUES (?1);
		INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', ?1, 'Placed', '{}'); COMMIT`, name)
	return errors.Join(err, db.Close())
}

// serve runs outlog until isDone.
func (m machine) serve(isDone func() bool) error {
	config, err := run.Read(m.path(run.FileName))
	if err != nil {
		return err
	}
	ctx, stop := context.WithTimeout(context.Background(), testkit.Limit)
	defer stop()
	service, err := run.Open(ctx, config, run.Options{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}

	go func() {
		for !isDone() && retry.Sleep(ctx, 5*time.Millisecond) {
		}
		stop()
	}()
	err = errors.Join(service.Run(ctx, func(string) error { return nil }), service.Close())
	awaitClosed(filepath.Join(config.Dir, backups.LogName))
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return errors.Join(err, ctx.Err())
	}
	return err
}

// awaitClosed stands for the end of the process. database/sql closes the connection of a cancelled transaction in
// the background, which may be after the node's Close.
func awaitClosed(database string) {
	for deadline := time.Now().Add(testkit.Limit); sqlitefile.IsInUse(database) && time.Now().Before(deadline); {
		time.Sleep(5 * time.Millisecond)
	}
}

func (m machine) record() backups.Record {
	config, _ := run.Read(m.path(run.FileName))
	return backups.ReadRecord(filepath.Join(config.Dir, backups.LogName))
}

// backUp runs outlog until it has made a new backup.
func (m machine) backUp() error {
	before := m.record().Last
	return m.serve(func() bool {
		last := m.record().Last
		return last != nil && (before == nil || last.Path != before.Path)
	})
}

// restore runs a restore with the machine's settings, and agrees unless opts says otherwise. It returns the output.
func (m machine) restore(opts Options) (string, error) {
	config, err := run.Read(m.path(run.FileName))
	if err != nil {
		return "", err
	}

	opts.Config = installation.Describe(config)
	if opts.Source == "" {
		opts.Source = m.path("backups")
	}
	return restoreWith(opts)
}

func restoreWith(opts Options) (string, error) {
	var out strings.Builder
	opts.Out = &out
	opts.Sidecar = installation.Sidecar{}
	opts.quietTime = time.Nanosecond
	if opts.Confirm == nil {
		opts.Confirm = func() bool { return true }
	}
	if opts.ChooseApp == nil {
		opts.ChooseApp = func() AppChoice { return Undecided }
	}

	err := Run(context.Background(), opts)
	return out.String(), err
}

func newMachine(t *testing.T, settings string) machine {
	m := machine(testkit.RealTempDir(t))
	require.NoError(t, m.install(settings))
	return m
}

// newShop returns a machine whose backup has the order "tea", and whose file also has "coffee".
func newShop(t *testing.T) machine {
	m := newMachine(t, defaultSettings)
	require.NoError(t, m.placeOrder("app.db", "tea"))
	require.NoError(t, m.backUp())
	require.NoError(t, m.placeOrder("app.db", "coffee"))
	return m
}

func (m machine) remove(t *testing.T, names ...string) {
	for _, name := range names {
		require.NoError(t, os.RemoveAll(m.path(name)))
	}
}

func (m machine) glob(t *testing.T, pattern string) []string {
	paths, err := filepath.Glob(m.path(pattern))
	require.NoError(t, err)
	return paths
}

// query returns the first column of a query on a database.
func query(t *testing.T, path, query string) []string {
	t.Helper()
	require.FileExists(t, path)
	db, err := backups.OpenToRead(path)
	require.NoError(t, err)
	defer db.Close()

	texts, err := backups.QueryTexts(t.Context(), db, query)
	require.NoError(t, err)
	return texts
}

func ordersIn(t *testing.T, path string) []string {
	t.Helper()
	return query(t, path, `SELECT name FROM orders ORDER BY rowid`)
}

func execIn(t *testing.T, path, statement string) {
	t.Helper()
	db, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	_, err = db.Exec(statement)
	require.NoError(t, errors.Join(err, db.Close()))
}
