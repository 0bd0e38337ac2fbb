// Package child runs the application of `outlog run -- COMMAND`.
//
// The application stays in outlog's process group, so a terminal treats both as one job: the
// application can read it, and gets Ctrl-C and Ctrl-Z from it directly.
//
// On Unix, the application's parent is a second outlog process, called the keeper. If outlog is
// killed, the keeper survives and kills the application. On Linux the keeper is also a subreaper:
// it inherits the application's orphans, so it can stop all of them. On Windows, a job object does
// the same work.
//
// The tests of this package need real processes, and are in package cli.
package child

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/term"
)

// KeeperArg is the first command-line argument of a keeper process. When the program finds it, it
// must call RunKeeper with the remaining arguments.
const KeeperArg = "keep-child"

// CrashTimeout limits each step of the stop that follows a crash of the application.
const CrashTimeout = 5 * time.Second

// Command describes how to run an application.
type Command struct {
	Args []string // The program and its arguments.
	Env  []string // These variables are added to outlog's own environment.
	// GracePeriod is how long the processes that the application leaves behind may take to stop,
	// before they are killed. After a crash it is at most CrashTimeout.
	GracePeriod time.Duration
	// LimitStopTime also kills the application itself if it is still running GracePeriod after the
	// first stop signal. On Windows that always happens.
	LimitStopTime bool
}

// StartError is returned when the application cannot be started.
type StartError struct{ Err error }

func (e *StartError) Error() string { return "cannot start the application: " + e.Err.Error() }

// ExitStatus returns the exit status that a shell has for the same failure.
func (e *StartError) ExitStatus() int {
	if errors.Is(e.Err, exec.ErrNotFound) || errors.Is(e.Err, fs.ErrNotExist) {
		return statusNotFound
	}
	return statusNotExecutable
}

// These exit statuses follow the conventions of shells.
const (
	statusUsage         = 2
	statusNotExecutable = 126
	statusNotFound      = 127
	statusSignalBase    = 128 // The number of the fatal signal is added to it.
)

// ExitError is an application's non-zero exit status. If signal n killed the application, it is
// 128+n.
type ExitError int

// Killed is the status after SIGKILL.
const Killed ExitError = statusSignalBase + 9

func (e ExitError) Error() string {
	return fmt.Sprintf("the application ended with status %d", int(e))
}

// CheckExecutable returns a *StartError unless a program exists and is executable.
func CheckExecutable(program string) error {
	_, err := exec.LookPath(program)
	if err == nil {
		return nil
	}
	if strings.ContainsAny(program, " =") {
		err = fmt.Errorf("%w; the command runs without a shell, so write -- sh -c 'COMMAND LINE'", err)
	}
	return &StartError{err}
}

// Run starts the application, and forwards signals to it. It returns when the application and all
// processes that it has left behind have exited. The error is a *StartError or an ExitError.
func (c Command) Run(signals <-chan os.Signal) error {
	stdin := int(os.Stdin.Fd())
	modesBefore, _ := term.GetState(stdin) // nil without a terminal

	status, err := c.run(signals)

	// A killed application cannot restore the terminal's modes, and a shell restores them only if
	// its own child was killed.
	modesAfter, _ := term.GetState(stdin)
	changed := modesBefore != nil && modesAfter != nil && *modesAfter != *modesBefore
	if changed && ExitError(status) == Killed {
		_ = term.Restore(stdin, modesBefore)
	}

	if err != nil {
		return &StartError{err}
	}
	if status != 0 {
		return ExitError(status)
	}
	return nil
}

// commandWithStdio returns a command that shares this process's stdin, stdout and stderr.
func commandWithStdio(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(program, args...)
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	return cmd
}
