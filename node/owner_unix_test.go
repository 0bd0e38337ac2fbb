//go:build unix

package node_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"outlog/broker"
	"outlog/internal/base/failpoint"
	"outlog/internal/dev/testkit"
	"outlog/internal/host"
	"outlog/node"
	"outlog/outbox"
	"outlog/relay"
	"outlog/store"
)

const ownerPoint = "OUTLOG_TEST_OWNER_POINT"

func init() {
	ownerChild = func(dir, url string) int { return stoppedOwner(dir, url, os.Getenv(ownerPoint)) }
}

// fencedStatus is the exit status of an owner that has been fenced.
const fencedStatus = 7

// stoppedOwner appends 100 events and waits, at a point of the relay where it
// writes nothing, for a byte on stdin: stopped there, it does not hold the lock
// of SQLite until it wakes.
func stoppedOwner(dir, url, point string) int {
	ctx, cancel := context.WithTimeout(context.Background(), testkit.Limit)
	defer cancel()
	stop := failpoint.At(point, 1, func() error {
		fmt.Println("there")
		_, err := os.Stdin.Read(make([]byte, 1))
		return err
	})
	o := node.Options{Dir: dir, NATS: broker.NATS{URL: url}, Engine: host.Options{Failpoint: stop}}
	o.Relay.WindowRows = 10
	n, err := node.Open(ctx, o)
	if err == nil {
		err = n.Update(ctx, func(tx *store.Tx) error {
			for i := range 100 {
				if _, err := n.Append(ctx, tx, outbox.Event{AggregateType: "order", AggregateID: fmt.Sprint(i % 4), Type: "Placed", Data: placed{i}}); err != nil {
					return err
				}
			}
			return nil
		})
	}
	if err == nil {
		err = n.Run(ctx)
	}
	fmt.Fprintln(os.Stderr, err)
	if errors.Is(err, relay.ErrFenced) {
		return fencedStatus
	}
	return 1
}

// TestStoppedOwnerIsFenced: an owner is stopped, its lock is taken by force, and
// another one goes on. When the first wakes up, its pending window is refused by
// the stream, or its cursor by the token: it ends, and has changed nothing.
func TestStoppedOwnerIsFenced(t *testing.T) {
	for _, point := range []string{failpoint.RelayBeforePublish, failpoint.RelayAfterPublish, failpoint.RelayBeforeCursor} {
		t.Run(point, func(t *testing.T) {
			c := startServers(t, 1)
			dir := prepareDir(t)
			cmd := exec.CommandContext(t.Context(), os.Args[0])
			cmd.Env = append(os.Environ(), childDir+"="+dir, ownerURL+"="+c.url(), ownerPoint+"="+point)
			cmd.Stderr = t.Output()
			out, err := cmd.StdoutPipe()
			require.NoError(t, err)
			in, err := cmd.StdinPipe()
			require.NoError(t, err)
			require.NoError(t, cmd.Start())
			lines := bufio.NewScanner(out)
			require.True(t, lines.Scan())
			require.Equal(t, "there", lines.Text())
			require.NoError(t, cmd.Process.Signal(syscall.SIGSTOP))
			requireStopped(t, cmd.Process.Pid)

			require.NoError(t, os.Remove(filepath.Join(dir, "outlog.db.lock"))) // by force
			n, _ := c.startNode(1, node.Options{Dir: dir}, recorder("a", "Placed"))
			requireAllOnce(t, n, "a", appendMany(t, n, 20))
			before, err := n.Broker().Tail(t.Context())
			require.NoError(t, err)

			require.NoError(t, cmd.Process.Signal(syscall.SIGCONT))
			_, err = in.Write([]byte("\n"))
			require.NoError(t, err)
			err = cmd.Wait()
			require.Error(t, err)
			require.Equal(t, fencedStatus, cmd.ProcessState.ExitCode())
			after, err := n.Broker().Tail(t.Context())
			require.NoError(t, err)
			require.Equal(t, before, after)
			requireAllOnce(t, n, "a", appendMany(t, n, 20))
		})
	}
}

// requireStopped waits until the kernel has stopped a process.
func requireStopped(t *testing.T, pid int) {
	var status unix.WaitStatus
	_, err := unix.Wait4(pid, &status, unix.WUNTRACED, nil)
	require.NoError(t, err)
	require.False(t, status.Exited() || status.Signaled(), "the process has ended")
}
