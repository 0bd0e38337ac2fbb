//go:build !asmacos

package command

import (
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"outlog/internal/dev/testkit"
)

// TestOrphansAreReaped, but no command loses its exit status to the reaper. A subreaper inherits
// orphans as process 1 does.
func TestOrphansAreReaped(t *testing.T) {
	testkit.NeedsPrograms(t, "true")
	require.NoError(t, unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0))
	defer func() { require.NoError(t, unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)) }()
	zombie := func(pid string) func() bool {
		return func() bool {
			stat, _ := os.ReadFile("/proc/" + pid + "/stat")
			return strings.Contains(string(stat), ") Z ")
		}
	}
	orphan := shellSender(t, `(while kill -0 $$; do sleep 0.01; done) >/dev/null 2>&1 & printf $!`).Send(t.Context(), event).Response
	command, other := exec.Command("true"), exec.Command("true")
	command.SysProcAttr = processAttributes()
	require.NoError(t, command.Start())
	require.NoError(t, other.Start())
	awaitedPIDs.Store(command.Process.Pid, command)
	defer awaitedPIDs.Delete(command.Process.Pid)
	for _, pid := range []string{orphan, strconv.Itoa(command.Process.Pid), strconv.Itoa(other.Process.Pid)} {
		require.Eventually(t, zombie(pid), testkit.Limit, time.Millisecond)
	}
	reap()
	require.False(t, zombie(orphan)())
	require.NoError(t, command.Wait())
	require.NoError(t, other.Wait())
}
