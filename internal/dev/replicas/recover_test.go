//go:build unix

package replicas

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// skippedPositions is the gap after which a restored log continues.
const skippedPositions = 500_000

// TestRecoverySteps follows docs/reference/recovery.md.
func TestRecoverySteps(t *testing.T) {
	t.Parallel()
	seen := &ledger{}
	settings := recordingTarget(t, seen)
	old := newShop(t, newMachine(t, newBucket(t)))
	outlog := old.startOutlog(t, settings)
	delivered := old.deliverOrder(t, seen)
	secret := old.mustRun(t, outlogProgram, "secret", "crm")
	outlog.kill()

	s := newShop(t, old.newSuccessor(t))
	s.startOutlog(t, settings)

	seen.awaitMore(t, skippedPositions, s.deliverOrder(t, seen))
	require.Len(t, seen.events(delivered), 1, "a repeat has the same id")
	require.Equal(t, secret, s.mustRun(t, outlogProgram, "secret", "crm"))
	s.mustRun(t, outlogProgram, "status", "--check")

	output, err := old.run(outlogProgram, "run", "--", "touch", "started")
	require.Error(t, err)
	require.Contains(t, output, "another machine has the replica")
	require.NoFileExists(t, old.path("started"))
}

// TestReplicaOfLitestreamStillRecovers follows the changelog's steps for a replica that a Litestream process has written.
func TestReplicaOfLitestreamStillRecovers(t *testing.T) {
	t.Parallel()
	seen, oldReplica := &ledger{}, "file://"+t.TempDir()
	settings := recordingTarget(t, seen)
	old := newShop(t, newMachine(t, newBucket(t)))
	old.write(t, "outlog.yaml", "database: app.db\n"+settings)
	old.mustRun(t, outlogProgram, "run", "--once")
	undelivered, err := old.placeOrder()
	require.NoError(t, err)
	files := map[string]string{appName: appFile, logName: logFile}
	for name, file := range files {
		old.mustRun(t, litestreamProgram, "replicate", "-once", old.path(file), oldReplica+"/"+name)
	}

	old.writeSettings(t, settings)
	output, err := old.run(outlogProgram, "run")
	require.Error(t, err)
	require.Contains(t, output, "-litestream")

	m := newMachine(t, old.bucket)
	m.write(t, "outlog.yaml", "database: app.db\n"+settings)
	for _, name := range []string{appName, logName} {
		m.mustRun(t, litestreamProgram, "restore", "-o", "copy-of-"+name, oldReplica+"/"+name)
		m.mustRun(t, outlogProgram, "restore", "copy-of-"+name, "--yes")
	}
	s := newShop(t, m)
	s.startOutlog(t, settings)

	seen.awaitMore(t, 0, undelivered)
	s.mustRun(t, outlogProgram, "status", "--check")
}

// The replica passes from one release of outlog to the next, whose deployments overlap.
func TestOverlap(t *testing.T) {
	t.Parallel()
	seen := &ledger{}
	settings := "deliver: { crm: { webhook: " + startWebhook(t, func(e event) error {
		seen.record("crm", e)
		return nil
	}) + " } }"
	s := newShop(t, newMachine(t, newBucket(t)))
	old := s.startOutlog(t, settings)
	users := newClients(t)
	s.startLoad(users)

	next := startProcess(t, s.dir, outlogProgram, "run", "--", "sh", "-c", "touch started; exec sleep 600")
	eventually(t, "the new application runs", func() bool {
		_, err := os.Stat(s.path("started"))
		return err == nil
	})
	seen.awaitMore(t, 0, "crm")
	old.stop(t)
	log := openDatabase(t, s.path(logFile))
	seen.awaitMore(t, int64(count(t, log, "outbox")), "crm")
	next.kill()
	users.stop()

	newShop(t, s.newSuccessor(t)).requireConsistent(t, seen, []string{"crm"})
}

// A recovery asks for a new log, so that log continues the replica. One that merely appears does not.
func TestNewLogOnTheOwnersDisk(t *testing.T) {
	t.Parallel()
	seen := &ledger{}
	settings := recordingTarget(t, seen)
	s := newShop(t, newMachine(t, newBucket(t)))
	outlog := s.startOutlog(t, settings)
	s.deliverOrder(t, seen)
	outlog.stop(t)

	s.mustRun(t, outlogProgram, "recover", "--force", "--yes")
	outlog = s.startOutlog(t, settings)
	s.deliverOrder(t, seen)
	s.mustRun(t, outlogProgram, "restore", s.bucket.url(""), "--to", filepath.Join(t.TempDir(), "trial"))
	outlog.stop(t)

	require.NoError(t, os.Remove(s.path(logFile)))
	testkit.Receive(t, startProcess(t, s.dir, outlogProgram, "run", "--from", "beginning").exited)
	s.mustRun(t, outlogProgram, "restore", s.bucket.url(""), "--app", "keep", "--yes")
	s.startOutlog(t, settings)
	s.deliverOrder(t, seen)
}
