//go:build unix

package browser

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// litestreamProgram builds the Litestream whose version the module next to this one pins.
func litestreamProgram(t *testing.T) string {
	path, err := exec.Command("go", "-C", "../litestream", "tool", "-n", "litestream").Output()
	require.NoError(t, err)
	return strings.TrimSpace(string(path))
}

// startLitestream replicates the service's two databases into a directory, until stop is called or the test ends.
func (s *service) startLitestream(t *testing.T, program, socket, replicas string) (stop func()) {
	config := fmt.Sprintf("socket: { enabled: true, path: %q }\ndbs:\n", socket)
	for _, file := range []string{"app.db", "app.db.outlog/outlog.db"} {
		config += fmt.Sprintf("  - { path: %q, replica: { path: %q } }\n",
			filepath.Join(s.dir, file), filepath.Join(replicas, filepath.Base(file)))
	}
	configFile := filepath.Join(s.dir, "litestream.yml")
	require.NoError(t, os.WriteFile(configFile, []byte(config), 0o600))

	litestream := exec.Command(program, "replicate", "-config", configFile)
	require.NoError(t, litestream.Start())
	stop = sync.OnceFunc(func() {
		require.NoError(t, litestream.Process.Signal(os.Interrupt))
		_ = litestream.Wait()
	})
	t.Cleanup(stop)
	return stop
}

// TestReplicaStates follows open pages while the real Litestream is absent, works, stops and returns.
func TestReplicaStates(t *testing.T) {
	tab := openTab(t, startBrowser(t), exampleDesktopWidth, true)
	program, socket, replicas := litestreamProgram(t), testkit.SocketPath(t), t.TempDir()
	s := newServiceWith(t, tab, fmt.Sprintf("litestream: { socket: %q }\n", socket))

	// Litestream has not started yet.
	s.insert(t, "1", "{}")
	s.open(t, "/target/crm")
	awaitText(t, tab, "crm waiting for the replica")
	awaitText(t, tab, "when the replica has caught up")
	awaitText(t, tab, "check that Litestream runs")
	checkLayout(t, tab, "replica-target-waits")
	require.Zero(t, s.accepted.Load())

	// It works.
	stop := s.startLitestream(t, program, socket, replicas)
	s.awaitAccepted(t, 1)
	awaitText(t, tab, "crm healthy")
	s.open(t, "")
	awaitText(t, tab, "Replica\nconfirmed")
	checkLayout(t, tab, "replica-confirmed")

	// It stops.
	stop()
	s.insert(t, "2", "{}")
	awaitText(t, tab, "Replica\nbehind for")
	awaitText(t, tab, "waiting for the replica")
	checkLayout(t, tab, "replica-behind")
	require.EqualValues(t, 1, s.accepted.Load())

	// It returns.
	s.startLitestream(t, program, socket, replicas)
	s.awaitAccepted(t, 2)
	awaitText(t, tab, "Replica\nconfirmed")
}
