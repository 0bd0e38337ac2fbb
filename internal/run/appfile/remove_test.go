package appfile_test

import (
	"bufio"
	"os/exec"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
)

// TestRemovalKeepsChangedRows: a row that has the number of one to be removed, but is another
// one, stays; a row without an event_id is removed by its content.
func TestRemovalKeepsChangedRows(t *testing.T) {
	testkit.NeedsOwnLocksVisible(t)
	appfile.SkipPause(t)
	for _, mode := range []string{"wal", "delete", "truncate", "persist"} {
		for _, trim := range []bool{false, true} {
			fixture := newAppFixture(t)
			fixture.exec("PRAGMA journal_mode = " + mode)
			fixture.insertEvent("1", "{}")
			fixture.insertEvent("2", "{}")
			fixture.exec(`UPDATE outbox SET event_id = NULL WHERE id = 1`)
			fixture.insertEvent("3", "{}")
			f := fixture.newFile(appfile.Options{Trim: trim})
			b, err := f.Read(t.Context(), 1)
			require.NoError(t, err)
			places := []intake.RowRef{b.Rows[0].Ref(), b.Rows[1].Ref(), b.Rows[2].Ref()}
			fixture.commitWithLockProof(f, `UPDATE outbox SET event_id = 'another' WHERE id = 2`)
			n, _, err := f.Remove(t.Context(), places)
			require.NoError(t, err)
			require.Equal(t, 2, n)
			require.NoError(t, f.Close())
			var left string
			require.NoError(t, fixture.app.QueryRow(`SELECT group_concat(event_id) FROM outbox`).Scan(&left))
			require.Equal(t, "another", left)
		}
	}
}

// TestRemovalWaitsForTheNextLock: after a commit whose lock was missed, the next commit of a busy
// application gives the proof.
func TestRemovalWaitsForTheNextLock(t *testing.T) {
	testkit.NeedsOwnLocksVisible(t)
	appfile.SkipPause(t)
	fixture := newAppFixture(t, ddl, createVisits, `PRAGMA journal_mode = delete`)
	fixture.insertEvent("1", "{}")
	f := fixture.newFile(appfile.Options{})
	defer f.Close()
	batch, err := f.Follow(t.Context(), 1)
	require.NoError(t, err)
	const visit = `INSERT INTO visits (data) VALUES (1)`

	isDeletedAfterAMissedLock := func() bool {
		fixture.commitWithLockProof(f, visit)
		fixture.exec(visit)

		var application sync.WaitGroup
		defer application.Wait()
		application.Go(func() {
			time.Sleep(30 * time.Millisecond)
			fixture.exec(`BEGIN IMMEDIATE`)
			time.Sleep(10 * time.Millisecond)
			fixture.exec(`COMMIT`)
		})

		deleted, _, _ := f.Remove(t.Context(), []intake.RowRef{batch.Rows[0].Ref()})
		return deleted == 1
	}

	// On a busy machine, the next commit may come too late for one try.
	for tries := 1; !isDeletedAfterAMissedLock(); tries++ {
		require.Less(t, tries, 50, "the row stays")
	}
}

// TestRemovalWaitsForFrames: while a program is connected and all of its write-ahead log is
// in the file, a removal would let it read a state that ends at once. So it waits for the
// program's next commit.
func TestRemovalWaitsForFrames(t *testing.T) {
	fixture := newAppFixture(t)
	for _, id := range []string{"1", "2"} {
		fixture.insertEvent(id, "{}")
	}
	fixture.disconnect()
	testkit.NeedsPrograms(t, "python3")
	program := exec.CommandContext(t.Context(), "python3", "-c", `
import sqlite3, sys
c = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=60)
insert = "insert into outbox (aggregate_type, aggregate_id, type, payload) values ('order', '3', 'OrderPlaced', '{}')"
c.execute(insert)
c.execute("pragma wal_checkpoint").fetchone()
print("all in the file", flush=True)
sys.stdin.readline()
c.execute(insert)
print("committed", flush=True)
sys.stdin.readline()
`, fixture.path)
	in, err := program.StdinPipe()
	require.NoError(t, err)
	out, err := program.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, program.Start())
	said := bufio.NewScanner(out)
	f := fixture.newFile(appfile.Options{})
	remove := func() int {
		require.True(t, said.Scan())
		appfile.NeverIdle(t)
		b, err := f.Read(t.Context(), 1)
		require.NoError(t, err)
		n, _, err := f.Remove(t.Context(), []intake.RowRef{b.Rows[0].Ref()})
		require.Equal(t, n == 0, err != nil, "it says why it has deleted nothing")
		_, err = in.Write([]byte("\n"))
		require.NoError(t, err)
		return n
	}
	require.Zero(t, remove())
	require.Equal(t, 1, remove())
	require.NoError(t, program.Wait())
	require.NoError(t, f.Close())
	fixture.connect()
}
