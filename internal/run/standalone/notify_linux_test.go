package standalone

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/cli"
	"outlog/internal/dev/testkit"
)

// TestServiceManagerIsNotified: when run and serve are ready and when they stop, and for a
// reload when it begins and ends.
func TestServiceManagerIsNotified(t *testing.T) {
	enterWorkingDir(t, nil)
	require.NoError(t, os.WriteFile("outlog.yaml", []byte("dir: events\n"), 0o600))
	// A socket's path is limited to 107 bytes, which the temporary directory alone may exceed.
	socket := fmt.Sprintf("/proc/%d/cwd/notify", os.Getpid())
	manager, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	require.NoError(t, err)
	defer manager.Close()
	require.NoError(t, manager.SetReadDeadline(time.Now().Add(testkit.Limit)))
	t.Setenv("NOTIFY_SOCKET", socket)
	told := func() string {
		b := make([]byte, 100)
		n, err := manager.Read(b)
		require.NoError(t, err)
		return string(b[:n])
	}
	for _, line := range []string{"run --http 127.0.0.1:0", "serve --http 127.0.0.1:0 --dir orders"} {
		ctx, stop := context.WithCancel(t.Context())
		var errs testkit.Lines
		ended := make(chan int, 1)
		go func() { ended <- run(ctx, strings.Fields(line), cli.Output{Out: io.Discard, Err: &errs}) }()
		require.Equal(t, "READY=1", told(), line)
		if strings.HasPrefix(line, "run") {
			require.NoError(t, syscall.Kill(os.Getpid(), syscall.SIGHUP))
			require.Equal(t, "RELOADING=1", told())
			require.Equal(t, "READY=1", told())
		}
		stop()
		require.Equal(t, "STOPPING=1", told(), line)
		require.Equal(t, cli.ExitOK, testkit.Receive(t, ended), errs.String())
	}
}
