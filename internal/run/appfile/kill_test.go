package appfile_test

import (
	"bufio"
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
	"outlog/outbox"
	"outlog/store"
)

// TestKilledAtRandom: after kill -9 of the application and of the intake's process at any
// time, each order that was committed has its event, once, and no other event exists.
func TestKilledAtRandom(t *testing.T) {
	testkit.NeedsPrograms(t, "python3")
	dir := t.TempDir()
	path := filepath.Join(dir, "app.db")
	app, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	for _, s := range []string{"PRAGMA journal_mode = wal", ddl, "CREATE TABLE orders (id INTEGER PRIMARY KEY, note TEXT)"} {
		_, err := app.Exec(s)
		require.NoError(t, err)
	}
	require.NoError(t, app.Close())

	random := rand.New(rand.NewPCG(1, 0))
	for range testkit.Sized(2, 6) {
		shop := exec.Command("python3", "-u", "-c", shop, path)
		commits, err := shop.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, shop.Start())
		sidecar := exec.Command(os.Args[0], "-test.run=^TestIntakeProcess$")
		sidecar.Env = append(os.Environ(), "OUTLOG_TEST_DIR="+dir)
		require.NoError(t, sidecar.Start())
		victims := []*exec.Cmd{shop, sidecar}
		random.Shuffle(2, func(i, j int) { victims[i], victims[j] = victims[j], victims[i] })
		lines := bufio.NewScanner(commits)
		for _, victim := range victims {
			for range 1 + random.IntN(600) { // none any more once the shop is dead
				lines.Scan()
			}
			require.NoError(t, victim.Process.Kill())
			_ = victim.Wait()
		}
	}

	db, in := openIntake(t.Context(), t, dir)
	defer db.Close()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- in.Run(ctx) }()
	app, err = sql.Open("sqlite", "file:"+path+"?_pragma=busy_timeout(60000)") // the first to open it after a kill recovers it
	require.NoError(t, err)
	defer app.Close()
	orders, err := store.All(t.Context(), app, func(r *sql.Rows, s *string) error { return r.Scan(s) }, `SELECT id FROM orders ORDER BY id`)
	require.NoError(t, err)
	require.NotEmpty(t, orders)
	events := func() []string {
		list, err := store.All(t.Context(), db.Reader(), func(r *sql.Rows, s *string) error { return r.Scan(s) }, `SELECT payload FROM outbox ORDER BY position`)
		require.NoError(t, err)
		return list
	}
	require.Eventually(t, func() bool { return len(events()) >= len(orders) }, testkit.Limit, 10*time.Millisecond)
	require.Equal(t, orders, events())
	cancel()
	require.NoError(t, testkit.Receive(t, done))
	t.Log(len(orders), "orders")
}

// shop commits orders with their events, and rolls every third one back.
const shop = `
import sqlite3, sys
c = sqlite3.connect(sys.argv[1], timeout=5, isolation_level=None)
while True:
    for end in ("commit", "commit", "rollback"):
        c.execute("begin immediate")
        n = c.execute("insert into orders (note) values ('')").lastrowid
        c.execute("insert into outbox (aggregate_type, aggregate_id, type, payload) values ('order', ?, 'OrderPlaced', ?)", (n, str(n)))
        c.execute(end)
        print(n)
`

func openIntake(ctx context.Context, t testing.TB, dir string) (*store.DB, *intake.Intake) {
	db, err := store.Open(ctx, store.Options{Path: filepath.Join(dir, "outlog.db"), Migrations: []store.Migrations{intake.Migrations}})
	require.NoError(t, err)
	log, err := outbox.Open(ctx, db)
	require.NoError(t, err)
	file, err := appfile.New(appfile.Options{Path: filepath.Join(dir, "app.db")})
	require.NoError(t, err)
	in, err := intake.New(db.Engine(), log.Engine(), file, intake.Options{From: intake.Beginning})
	require.NoError(t, err)
	return db, in
}

// TestIntakeProcess is the process that TestKilledAtRandom kills.
func TestIntakeProcess(t *testing.T) {
	dir := os.Getenv("OUTLOG_TEST_DIR")
	if dir == "" {
		testkit.RunsElsewhere(t, "run by TestKilledAtRandom")
	}
	_, in := openIntake(t.Context(), t, dir)
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Limit) // in case it is not killed
	defer cancel()
	fmt.Println(in.Run(ctx))
}
