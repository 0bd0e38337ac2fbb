//go:build unix

package browser

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestReplicaStates follows open pages while the replica is unreachable, works, fails and returns.
func TestReplicaStates(t *testing.T) {
	tab := openTab(t, startBrowser(t), exampleDesktopWidth, true)
	link, folder := filepath.Join(t.TempDir(), "link"), t.TempDir()
	linkTo := func(target string) {
		require.NoError(t, os.Symlink(target, link+".new"))
		require.NoError(t, os.Rename(link+".new", link))
	}

	// It is unreachable.
	linkTo(os.DevNull)
	s := newServiceWith(t, tab, fmt.Sprintf("replica: %q\n", "file://"+link))
	s.insert(t, "1", "{}")
	s.open(t, "/target/crm")
	awaitText(t, tab, "crm waiting for the replica")
	awaitText(t, tab, "when the replica has caught up")
	awaitText(t, tab, "disk is mounted")
	checkLayout(t, tab, "replica-target-waits")
	require.Zero(t, s.accepted.Load())

	// It works.
	linkTo(folder)
	s.awaitAccepted(t, 1)
	awaitText(t, tab, "crm healthy")
	s.open(t, "")
	awaitText(t, tab, "Replica\nconfirmed")
	checkLayout(t, tab, "replica-confirmed")

	// It fails.
	linkTo(os.DevNull)
	s.insert(t, "2", "{}")
	awaitText(t, tab, "Replica\nbehind for")
	awaitText(t, tab, "waiting for the replica")
	checkLayout(t, tab, "replica-behind")
	require.EqualValues(t, 1, s.accepted.Load())

	// It returns.
	linkTo(folder)
	s.awaitAccepted(t, 2)
	awaitText(t, tab, "Replica\nconfirmed")
}
