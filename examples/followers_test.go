package examples

import (
	"bufio"
	"database/sql"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// runOutlog starts `outlog run`, and waits for its ready line.
func (f *exampleFixture) runOutlog(args ...string) (kill func()) {
	outlog, err := buildOutlog()
	require.NoError(f.t, err)
	cmd := exec.Command(outlog, append([]string{"run"}, args...)...)
	cmd.Dir, cmd.Env = f.dir, f.env
	cmd.Stderr = f.t.Output()
	out, err := cmd.StdoutPipe()
	require.NoError(f.t, err)
	require.NoError(f.t, cmd.Start())

	kill = sync.OnceFunc(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	f.t.Cleanup(kill)
	require.True(f.t, bufio.NewScanner(out).Scan())
	return kill
}

// createDatabase creates an application's database with an outbox table.
func (f *exampleFixture) createDatabase(name string) *sql.DB {
	db, err := sql.Open("sqlite", filepath.Join(f.dir, name)+"?_pragma=busy_timeout(30000)&_pragma=journal_mode(WAL)")
	require.NoError(f.t, err)
	f.t.Cleanup(func() { _ = db.Close() })

	migration, err := os.ReadFile("python/migration.sql")
	require.NoError(f.t, err)
	mustExec(f.t, db, string(migration))
	return db
}

func mustExec(t *testing.T, db *sql.DB, query string, args ...any) {
	t.Helper()
	_, err := db.ExecContext(t.Context(), query, args...)
	require.NoError(t, err)
}

const insertEvent = `INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES (?, ?, ?, ?)`

func TestSiteFollowsHeadquarters(t *testing.T) {
	skipUnlessWorks(t, "python3", "-c", "import sqlite3")
	f := newFixture(t, "fleet")
	f.env = append(f.env, "ADMIN_TOKEN=a-token-for-the-administrator", "READ_TOKEN=a-token-for-all-the-sites")
	catalog, site := f.createDatabase("catalog.db"), f.createDatabase("app.db")
	requireAtSite := func(query, want string) {
		t.Helper()
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			var got string
			require.NoError(c, site.QueryRow(query).Scan(&got))
			require.Equal(c, want, got)
		}, testkit.Limit, 20*time.Millisecond)
	}
	const prices = `SELECT group_concat(sku || '=' || cents ORDER BY sku) FROM prices WHERE cents > 0`
	const commands = `SELECT group_concat(type ORDER BY rowid) FROM commands`

	mustExec(t, catalog, `CREATE TABLE prices (sku TEXT PRIMARY KEY, cents INTEGER NOT NULL);
		INSERT INTO prices VALUES ('jam', 1), ('oil', 2), ('tea', 3)`)
	mustExec(t, catalog, insertEvent, "site", "other-shop", "Close", "{}")
	mustExec(t, catalog, insertEvent, "site", "shop", "Count", "{}")

	address := testkit.FreeAddress(t)
	args := []string{"--file", "downward.yaml", "--http", address, "--from", "beginning"}
	kill := f.runOutlog(args...)
	f.start("python3", "follow.py", "http://"+address, "shop", "--interval", "0.05")
	requireAtSite(prices, "jam=1,oil=2,tea=3")

	mustExec(t, catalog, `DELETE FROM prices WHERE sku = 'jam'; UPDATE prices SET cents = 4 WHERE sku = 'tea'`)
	requireAtSite(prices, "oil=2,tea=4")
	requireAtSite(commands, "Count")
	requireAtSite(`SELECT max(payload ->> 'through') FROM outbox`, "7")

	// A new log replaces the old one, and has more than a page of events.
	kill()
	require.NoError(t, os.RemoveAll(filepath.Join(f.dir, "catalog.db.outlog")))
	mustExec(t, catalog, `DELETE FROM prices WHERE sku = 'oil';
		WITH n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 600) INSERT INTO prices SELECT i, 0 FROM n`)
	mustExec(t, catalog, insertEvent, "site", "all", "Open", "{}")
	f.runOutlog(args...)
	requireAtSite(`SELECT count(*) FROM prices`, "601")
	requireAtSite(prices, "tea=4")
	requireAtSite(commands, "Count,Open")
}

func TestStreamReaderInGo(t *testing.T) {
	testkit.OnlyWhole(t)
	f := newFixture(t, "reader")
	reader := filepath.Join(f.dir, "reader")
	out, err := exec.Command("go", "build", "-buildvcs=false", "-o", reader, "./reader").CombinedOutput()
	require.NoError(t, err, "%s", out)

	f.readAcrossRebuild(reader)
}

func TestStreamReaderInNode(t *testing.T) {
	modules := os.Getenv("OUTLOG_TEST_NATS_MODULES")
	if modules == "" {
		testkit.RunsElsewhere(t, "the NATS client for Node is not installed; `.ci/full projects` runs this test")
	}
	f := newFixture(t, "reader")
	require.NoError(t, os.Symlink(modules, filepath.Join(f.dir, "node_modules")))
	f.readAcrossRebuild("node", "reader.mjs")
}

// readAcrossRebuild runs a reader while the log and its stream are replaced.
func (f *exampleFixture) readAcrossRebuild(program string, args ...string) {
	const token = "a-token-of-sixteen-characters"
	address := testkit.FreeAddress(f.t)
	f.env = append(f.env, "OUTLOG_RUN_NATS_TOKEN="+token, "NATS_PASSWORD="+token, "NATS_URL=nats://"+address)
	app := f.createDatabase("app.db")

	var lines *bufio.Scanner
	for round := range 2 {
		kill := f.runOutlog("--db", "app.db", "--from", "now", "--http", "127.0.0.1:0", "--nats-listen", address,
			"--nats-name", "shop")
		if lines == nil {
			lines = f.start(program, args...)
		}

		payload := fmt.Sprintf(`{"round":%d}`, round)
		mustExec(f.t, app, insertEvent, "order", "1", "order.placed", payload)
		require.Equal(f.t, []string{"outlog.order.order%2Eplaced" + payload}, readEvents(f.t, lines, 1))

		kill()
		require.NoError(f.t, os.RemoveAll(filepath.Join(f.dir, "app.db.outlog")))
	}
}
