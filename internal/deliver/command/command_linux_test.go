package command

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/kind"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
)

var event = kind.Event{ID: "01M8QSARB7T4FP4EPNWNG0Z3R8", Type: "OrderPlaced", Body: []byte(`{"type":"OrderPlaced","payload":{"qty":2}}`)}

// shellSender returns the sender of a command that runs a script.
func shellSender(t *testing.T, script string, args ...string) kind.Sender {
	testkit.NeedsPrograms(t, "/bin/sh", "cat", "sleep")
	sender, err := (&Command{Args: append([]string{"/bin/sh", "-c", script}, args...)}).Open(kind.Env{})
	require.NoError(t, err)
	return sender
}

// senderOf returns a sender without checking its program.
func senderOf(args ...string) *sender { return &sender{command: &Command{Args: args}} }

func TestMissingProgramIsAnOutage(t *testing.T) {
	r := senderOf("/no/such/program").Send(t.Context(), event)
	require.Equal(t, dispatch.Outage, r.Verdict)
	require.Contains(t, r.Status, "cannot start: ")
}

// TestCommandGetsTheEvent on its standard input, and no shell reads its arguments.
func TestCommandGetsTheEvent(t *testing.T) {
	out := filepath.Join(t.TempDir(), "out")
	c := shellSender(t, `{ cat; printf '%s\n' "$EVENT_ID" "$EVENT_TYPE" "$1"; } > "$0"`, out, "$(id); rm")
	require.NoError(t, c.Send(t.Context(), event).Err())
	got, err := os.ReadFile(out)
	require.NoError(t, err)
	require.Equal(t, string(event.Body)+"\n"+event.ID+"\nOrderPlaced\n$(id); rm\n", string(got))
}

// TestCommandIsStoppedAtItsTimeout: a time-out kills the command and the processes that
// it has started, even those that ignore SIGTERM.
func TestCommandIsStoppedAtItsTimeout(t *testing.T) {
	t.Parallel()
	fifo := filepath.Join(t.TempDir(), "alive")
	require.NoError(t, syscall.Mkfifo(fifo, 0o600))
	ctx, cancel := context.WithCancel(t.Context())
	sent := make(chan error, 1)
	c := shellSender(t, `(trap "" TERM; exec sleep 600 > "$0") & wait`, fifo)
	go func() { sent <- c.Send(ctx, event).Err() }()
	alive, err := os.Open(fifo) // returns when the grandchild has it open
	require.NoError(t, err)
	defer alive.Close()
	cancel()
	require.ErrorContains(t, testkit.Receive(t, sent), "stopped by outlog")
	requireEnds(t, alive)
}

// requireEnds waits until the last writer of a pipe has ended.
func requireEnds(t *testing.T, alive *os.File) {
	t.Helper()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = bufio.NewReader(alive).ReadByte()
	}()
	select {
	case <-ended:
	case <-time.After(testkit.Limit):
		require.Fail(t, "it lives on")
	}
}

// TestCommandDiesWithThisProcess, also when that is killed.
func TestCommandDiesWithThisProcess(t *testing.T) {
	testkit.NeedsPrograms(t, "/bin/sleep")
	if os.Getenv("OUTLOG_TEST_SLEEPS") != "" {
		_ = senderOf("/bin/sleep", "60").Send(t.Context(), event)
		return
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run", "^TestCommandDiesWithThisProcess$")
	cmd.Env = append(os.Environ(), "OUTLOG_TEST_SLEEPS=1")
	require.NoError(t, cmd.Start())
	child := 0
	require.Eventually(t, func() bool {
		children, err := os.ReadFile("/proc/" + strconv.Itoa(cmd.Process.Pid) + "/task/" + strconv.Itoa(cmd.Process.Pid) + "/children")
		if err != nil {
			return false
		}
		tasks, _ := filepath.Glob("/proc/" + strconv.Itoa(cmd.Process.Pid) + "/task/*/children")
		for _, task := range tasks {
			more, _ := os.ReadFile(task)
			children = append(children, more...)
		}
		if fields := strings.Fields(string(children)); len(fields) > 0 {
			child, err = strconv.Atoi(fields[0])
		}
		return child > 0 && err == nil
	}, testkit.Limit, time.Millisecond)
	require.NoError(t, cmd.Process.Kill())
	_ = cmd.Wait()
	require.Eventually(t, func() bool {
		stat, err := os.ReadFile("/proc/" + strconv.Itoa(child) + "/stat")
		return err != nil || strings.Contains(string(stat), ") Z ")
	}, testkit.Limit, time.Millisecond)
}

func TestKillEndsOnlyTheGroupOfARunningCommand(t *testing.T) {
	if dir := os.Getenv("OUTLOG_TEST_FIFOS"); dir != "" {
		_ = shellSender(t, `(cat "$0/resume" > "$0/survivor") >/dev/null 2>&1 &`, dir).Send(t.Context(), event)
		_ = shellSender(t, `(trap "" TERM HUP IO; sleep 600) > "$0/running"; true`, dir).Send(t.Context(), event)
		return
	}

	t.Parallel()
	testkit.NeedsPrograms(t, "/bin/sh", "cat", "sleep")
	dir := t.TempDir()
	for _, name := range []string{"resume", "survivor", "running"} {
		require.NoError(t, syscall.Mkfifo(filepath.Join(dir, name), 0o600))
	}
	owner := exec.CommandContext(t.Context(), os.Args[0], "-test.run", "^"+t.Name()+"$")
	owner.Env = append(os.Environ(), "OUTLOG_TEST_FIFOS="+dir)
	require.NoError(t, owner.Start())
	survivor, err := os.Open(filepath.Join(dir, "survivor"))
	require.NoError(t, err)
	defer survivor.Close()
	running, err := os.Open(filepath.Join(dir, "running"))
	require.NoError(t, err)
	defer running.Close()

	// The group is tied just after its start, when both ends of a pipe get O_ASYNC.
	require.Eventually(t, func() bool { return countAsyncFiles(owner.Process.Pid) == 2 }, testkit.Limit, time.Millisecond)
	require.NoError(t, owner.Process.Kill())
	_ = owner.Wait()

	requireEnds(t, running)
	go os.WriteFile(filepath.Join(dir, "resume"), []byte("alive"), 0o600)
	output, err := io.ReadAll(survivor)
	require.NoError(t, err)
	require.Equal(t, "alive", string(output), "the background job of a finished command stays")
}

func TestStopEndsAChildWithAGroupOfItsOwn(t *testing.T) {
	t.Parallel()
	testkit.NeedsPrograms(t, "/bin/sh", "timeout", "sleep")
	fifo := filepath.Join(t.TempDir(), "running")
	require.NoError(t, syscall.Mkfifo(fifo, 0o600))
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	sender := shellSender(t, `timeout 600 sh -c 'exec sleep 600 > "$0"' "$0"; true`, fifo)
	go sender.Send(ctx, event)
	running, err := os.Open(fifo)
	require.NoError(t, err)
	defer running.Close()

	stop()

	requireEnds(t, running)
}

// countAsyncFiles returns how many open files of a process have the flag O_ASYNC.
func countAsyncFiles(pid int) (count int) {
	paths, _ := filepath.Glob("/proc/" + strconv.Itoa(pid) + "/fdinfo/*")
	for _, path := range paths {
		info, _ := os.ReadFile(path)
		_, text, _ := strings.Cut(string(info), "flags:")
		var flags int
		_, _ = fmt.Sscanf(text, "%o", &flags)
		if flags&syscall.O_ASYNC != 0 {
			count++
		}
	}
	return count
}

// TestCommandGetsSIGTERMFirst: its trap runs, and the attempt fails although the trap exits with 0.
func TestCommandGetsSIGTERMFirst(t *testing.T) {
	t.Parallel()
	fifo := filepath.Join(t.TempDir(), "ready")
	require.NoError(t, syscall.Mkfifo(fifo, 0o600))
	ctx, cancel := context.WithCancel(t.Context())
	c, sent := shellSender(t, `trap "echo cleaned up; exit 0" TERM; echo > "$0"; while :; do sleep 0.05; done`, fifo), make(chan dispatch.Result, 1)
	go func() { sent <- c.Send(ctx, event) }()
	_, err := os.ReadFile(fifo)
	require.NoError(t, err)
	cancel()
	r := testkit.Receive(t, sent)
	require.Equal(t, dispatch.Failed, r.Verdict)
	require.Contains(t, r.Response, "cleaned up")
}

func TestBackgroundJobSurvivesItsOutput(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	require.NoError(t, syscall.Mkfifo(filepath.Join(dir, "resume"), 0o600))
	// The job writes more than a pipe holds, so it also depends on being read.
	c := shellSender(t, `cd "$0"; echo started; (cat resume && printf %0200000d 0 && echo >&2 && : > finished) &`, dir)

	result := c.Send(t.Context(), event)
	require.Equal(t, dispatch.Delivered, result.Verdict)
	require.Equal(t, "started\n", result.Response)

	require.NoError(t, os.WriteFile(filepath.Join(dir, "resume"), nil, 0o600))
	require.Eventually(t, func() bool {
		_, err := os.Stat(filepath.Join(dir, "finished"))
		return err == nil
	}, testkit.Limit, 10*time.Millisecond)
}

func TestScriptFromWindowsIsExplained(t *testing.T) {
	testkit.NeedsPrograms(t, "/bin/sh")
	direct := []string{"./hook"}
	tests := []struct {
		name, script string
		args         []string
		want         string
	}{
		{name: "CRLF", script: "#!/bin/sh\r\ntrue\r\n", args: direct, want: "CRLF"},
		{name: "CRLF after env", script: "#!/usr/bin/env python3\r\n", args: direct, want: "CRLF"},
		{name: "CRLF in a shell's script", script: "true\r\n", args: []string{"/bin/sh", "-e", "hook"}, want: "CRLF"},
		{name: "a byte order mark", script: "\uFEFF#!/bin/sh\n", args: direct, want: "byte order mark"},
		{name: "LF", script: "#!/bin/sh\nprintf 'a\r\n'\n", args: direct},
		{name: "perl ignores the CR", script: "#!/usr/bin/perl -w\r\n", args: direct},
		{name: "CRLF in a script's input", script: "a,b\r\n", args: []string{"/bin/sh", "-c", "cat $0", "hook"}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			c := &Command{Args: test.args, Dir: t.TempDir()}
			require.NoError(t, os.WriteFile(filepath.Join(c.Dir, "hook"), []byte(test.script), 0o700))

			if test.want == "" {
				require.Empty(t, c.Warning())
			} else {
				require.Contains(t, c.Warning(), test.want)
			}
		})
	}

	t.Run("the attempt names the cause too", func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "hook")
		require.NoError(t, os.WriteFile(path, []byte("#!/bin/sh\r\n"), 0o700))

		require.Contains(t, senderOf(path).Send(t.Context(), event).Status, "CRLF")
	})
}
