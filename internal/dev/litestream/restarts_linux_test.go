package litestream

import (
	"database/sql"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// bank is a shop whose accounts each have a page of their own, so that a skipped commit leaves an old balance in the
// replica. Its counter of visits fills the -wal.
type bank struct {
	*shop
	t        *testing.T
	random   *rand.Rand
	seen     *ledger
	settings string

	litestream, outlog *process
}

const accountCount = 200

func newBank(t *testing.T, seed uint64) *bank {
	b := &bank{
		shop:   newShop(t, newMachine(t, newBucket(t), appFile, logFile)),
		t:      t,
		random: rand.New(rand.NewPCG(seed, 0)),
		seen:   &ledger{},
	}
	b.settings = "deliver: { crm: { webhook: " + startWebhook(t, func(e event) error {
		b.seen.record(e.AggregateID, e)
		return nil
	}) + " } }"

	b.exec(`CREATE TABLE accounts (id INTEGER PRIMARY KEY, cents, padding);
		WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?)
		INSERT INTO accounts SELECT i, 0, zeroblob(3000) FROM n;
		CREATE TABLE visits (n); INSERT INTO visits VALUES (0)`, accountCount)
	b.outlog = b.startOutlog(t, b.settings)
	b.litestream = b.startLitestream(t)
	require.True(t, b.isConfirmed())
	return b
}

func (b *bank) exec(statement string, args ...any) {
	_, err := b.db.Exec(statement, args...)
	require.NoError(b.t, err)
}

// work changes a balance, and then writes that many frames. SQLite restarts the -wal after 1,000, if it can.
func (b *bank) work(frames int) {
	b.exec(`UPDATE accounts SET cents = cents + 1 WHERE id = ?`, 1+b.random.IntN(accountCount))
	for range frames {
		b.exec(`UPDATE visits SET n = n + 1`)
	}
}

// isConfirmed places an order, and waits until outlog delivers it, or doubts the replica.
func (b *bank) isConfirmed() bool {
	order, err := b.placeOrder()
	require.NoError(b.t, err)

	isDelivered := func() bool { return len(b.seen.events(order)) > 0 }
	eventually(b.t, "outlog delivers, or doubts the replica", func() bool {
		owner, _ := os.ReadFile(b.path(logFile) + ".owner")
		isDoubted := strings.Contains(string(owner), "may have skipped commits")
		return isDelivered() || isDoubted
	})
	return isDelivered()
}

// heal follows the advice of the alarm.
func (b *bank) heal() {
	b.litestream.stop(b.t)
	eventually(b.t, "the -wal is empty", func() bool {
		var isBusy bool
		require.NoError(b.t, b.db.QueryRow(`PRAGMA wal_checkpoint(TRUNCATE)`).Scan(&isBusy, new(int), new(int)))
		return !isBusy
	})
	b.litestream = b.startLitestream(b.t)

	order, err := b.placeOrder()
	require.NoError(b.t, err)
	b.seen.awaitMore(b.t, 0, order)
}

// differences restores the application's replica, and returns the tables in which it differs from the file. outlog may
// be deleting rows of the outbox table, so that is left out.
func (b *bank) differences() (tables []string) {
	path := filepath.Join(b.t.TempDir(), "copy.db")
	eventually(b.t, "the replica is restored", func() bool { // A compaction may delete a file that the restore has listed.
		_, err := b.run(litestreamProgram, "restore", "-o", path, b.bucket.url(appFile))
		return err == nil
	})
	restored := openDatabase(b.t, path)

	for table, row := range map[string]string{"accounts": "id || ':' || cents", "visits": "n", "orders": "id"} {
		rowsIn := func(db *sql.DB) (rows string) {
			query := fmt.Sprintf(`SELECT group_concat(%s, ' ' ORDER BY rowid) FROM %s NOT INDEXED`, row, table)
			_ = db.QueryRow(query).Scan(&rows) // A corrupt table has no rows.
			return rows
		}
		if rowsIn(restored) != rowsIn(b.db) {
			tables = append(tables, table)
		}
	}
	return tables
}

// Run this with each new release of Litestream: the proof depends on its behaviour, and on the format of its folder.
func TestConfirmedReplicaHasAllRows(t *testing.T) {
	t.Parallel()
	b := newBank(t, testkit.Seed(t))
	end := func(p *process) {
		if b.random.IntN(2) == 0 {
			p.stop(t)
		} else {
			p.kill()
		}
	}

	doubts := 0
	for round := range testkit.Sized(6, 30) {
		b.work(b.random.IntN(1500))
		endsOutlog, endsLitestream := b.random.IntN(2) == 0, b.random.IntN(4) > 0
		if endsOutlog {
			end(b.outlog)
		}
		if endsLitestream {
			end(b.litestream)
		}

		b.work(b.random.IntN(1500))
		if endsLitestream {
			b.litestream = b.startLitestream(t)
		}
		if endsOutlog {
			b.outlog = b.startOutlog(t, b.settings)
		}

		if !b.isConfirmed() {
			require.True(t, endsLitestream, "round %d: a Litestream that keeps running is never doubted", round)
			doubts++
			b.heal()
		}
		require.Empty(t, b.differences(), "round %d", round)
	}
	t.Log("doubts:", doubts)
}

// If this fails because the replica is sound, Litestream has fixed the skip, and the proof can go.
func TestSkipIsNoticedAndHealed(t *testing.T) {
	t.Parallel()
	b := newBank(t, 1)
	b.outlog.stop(t)
	b.litestream.stop(t)
	b.exec(`PRAGMA wal_autocheckpoint = 0; PRAGMA wal_checkpoint(TRUNCATE)`)
	b.work(100)
	b.litestream = b.startLitestream(t)
	b.outlog = b.startOutlog(t, b.settings)
	require.True(t, b.isConfirmed())

	b.outlog.stop(t)
	b.litestream.stop(t)
	b.work(10)
	b.exec(`PRAGMA wal_checkpoint(RESTART); UPDATE visits SET n = n + 1`)
	b.litestream = b.startLitestream(t)
	b.outlog = b.startOutlog(t, b.settings)

	require.False(t, b.isConfirmed())
	require.Contains(t, b.differences(), "accounts")

	b.heal()
	require.Empty(t, b.differences())
}

func TestFolderElsewhereConfirmsNothing(t *testing.T) {
	t.Parallel()
	s := newShop(t, newMachine(t, newBucket(t), appFile, logFile))
	s.startOutlog(t, `deliver: { crm: { command: ["true"] } }`)
	config := fmt.Sprintf("socket: { enabled: true, path: %q }\ndbs:\n", s.socket)
	for i, file := range s.files {
		config += fmt.Sprintf("  - { path: %q, meta-path: %q, replica: { url: %q } }\n",
			s.path(file), s.path(fmt.Sprint("meta", i)), s.bucket.url(file))
	}
	s.write(t, "litestream.yml", config)

	startProcess(t, s.dir, litestreamProgram, "replicate", "-config", "litestream.yml")

	eventually(t, "status says why", func() bool {
		output, _ := s.run(outlogProgram, "status")
		return strings.Contains(output, "remove meta-path")
	})
	require.ErrorContains(t, s.postEvent(t.Context(), "home"), "not yet replicated")
}
