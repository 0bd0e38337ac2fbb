//go:build unix

package litestream

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/node"
)

// TestRecoverySteps follows docs/reference/machine-dies.md.
func TestRecoverySteps(t *testing.T) {
	t.Parallel()
	seen := &ledger{}
	settings := "deliver: { crm: { webhook: " + startWebhook(t, func(e event) error {
		seen.record(e.AggregateID, e)
		return nil
	}) + " } }"

	// The application confirms an order once Litestream has it, and the machine dies before its delivery.
	old := newShop(t, newMachine(t, newBucket(t), appFile, logFile))
	litestream, outlog := old.startLitestream(t), old.startOutlog(t, settings)
	delivered, err := old.placeOrder()
	require.NoError(t, err)
	seen.awaitMore(t, 0, delivered)
	outlog.kill()
	confirmed, err := old.placeOrder()
	require.NoError(t, err)
	old.mustRun(t, litestreamProgram, "sync", "-wait", "-socket", old.socket, old.path(appFile))
	litestream.kill()

	m := newMachine(t, newBucket(t), appFile, logFile) // Its replicas have new paths.
	require.NoError(t, os.Remove(filepath.Dir(m.path(logFile))))
	m.write(t, "outlog.yaml", "database: app.db\n"+settings)
	m.mustRun(t, litestreamProgram, "restore", "-o", "copy-of-app.db", old.bucket.url(appFile))
	m.mustRun(t, litestreamProgram, "restore", "-o", "copy-of-log.db", old.bucket.url(logFile))
	m.mustRun(t, outlogProgram, "restore", "copy-of-app.db", "--yes")
	m.mustRun(t, outlogProgram, "restore", "copy-of-log.db", "--yes")

	s := newShop(t, m)
	s.startLitestream(t)
	s.startOutlog(t, settings)
	const skippedPositions = 500_000
	seen.awaitMore(t, skippedPositions, confirmed)
	require.Len(t, seen.events(delivered), 1, "a repeat has the same id")
	s.mustRun(t, outlogProgram, "status", "--check")
}

// One Litestream serves two releases of outlog, whose deployments overlap.
func TestOverlapWithOneLitestream(t *testing.T) {
	t.Parallel()
	seen := &ledger{}
	settings := "deliver: { crm: { webhook: " + startWebhook(t, func(e event) error {
		seen.record("crm", e)
		return nil
	}) + " } }"
	s := newShop(t, newMachine(t, newBucket(t), appFile, logFile))
	litestream, old := s.startLitestream(t), s.startOutlog(t, settings)
	users := newClients(t)
	s.startLoad(users)

	startProcess(t, s.dir, outlogProgram, "run", "--", "sh", "-c", "touch started; exec sleep 600")
	eventually(t, "the new application runs", func() bool {
		_, err := os.Stat(s.path("started"))
		return err == nil
	})
	seen.awaitMore(t, 0, "crm")
	old.stop(t)
	log := openDatabase(t, s.path(logFile))
	seen.awaitMore(t, int64(count(t, log, "outbox")), "crm")
	litestream.kill()
	users.stop()

	successor := newMachine(t, s.bucket, appFile, logFile)
	successor.restore(t)
	newShop(t, successor).requireConsistent(t, seen, []string{"crm"})
}

// Litestream keeps the old file open, mixes it with the new one's WAL, and reports success.
func TestLogIsReplacedNextToLitestream(t *testing.T) {
	t.Parallel()
	m, seen := newMachine(t, newBucket(t), logFile), &ledger{}
	litestream, n := m.startLitestream(t), m.startProgram(t, node.Options{})
	require.NoError(t, n.Store().Backup(t.Context(), m.path("backup.db")))
	eventually(t, "an order is confirmed", func() bool { return confirmOrder(t.Context(), n, &ledger{}) == nil })
	require.NoError(t, n.Close())

	output, err := m.run(outlogProgram, "restore", "backup.db", "--dir", filepath.Dir(logFile), "--yes")
	require.Error(t, err)
	require.Contains(t, output, "Litestream is running")

	m.mustRun(t, "sh", "-c", `rm -f "$0-wal" "$0-shm"; mv backup.db "$0"`, logFile)
	n = m.startProgram(t, node.Options{})
	require.ErrorContains(t, confirmOrder(t.Context(), n, seen), "replaced while Litestream ran")

	litestream.kill()
	require.NoError(t, os.RemoveAll(m.path("app.db.outlog/.outlog.db-litestream")))
	m.bucket = newBucket(t)
	m.startLitestream(t)
	eventually(t, "an order is confirmed again", func() bool { return confirmOrder(t.Context(), n, seen) == nil })

	successor := newMachine(t, m.bucket, logFile)
	successor.restore(t)
	seen.requireInLog(t, openDatabase(t, successor.path(logFile)), "confirmed")
}

func TestLogIsNotRemovedNextToLitestream(t *testing.T) {
	t.Parallel()
	s := newShop(t, newMachine(t, newBucket(t), appFile, logFile))
	outlog := s.startOutlog(t, `deliver: { crm: { command: ["true"] } }`)
	s.startLitestream(t)
	eventually(t, "the replica begins", func() bool { return s.countUploads(t) > 0 })
	outlog.stop(t)

	for _, args := range [][]string{{outlogProgram, "clear", "--yes"}, {outlogProgram, "recover", "--force", "--yes"}} {
		output, err := s.run(args...)
		require.Error(t, err)
		require.Contains(t, output, "Litestream is running")
	}
	require.FileExists(t, s.path(logFile))
}
