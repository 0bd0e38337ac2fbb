// Package child runs the application of `outlog run -- COMMAND`.
//
// The application stays in outlog's process group, so a terminal treats both as one job: the
// application can read it, and gets Ctrl-C and Ctrl-Z from it directly.
//
// On Unix a second outlog process, the keeper, is the application's parent. It outlives a killed
// outlog, and on Linux it inherits the application's orphans, so it can end all of them. On Windows a
// job object does that. The tests need whole processes, and are in package cli.
package child

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"golang.org/x/term"
)

// KeeperArg is the first argument of a keeper. The program must pass the others to Keep.
const KeeperArg = "keep-child"

// Command is an application.
type Command struct {
	Args []string // the program and its arguments
	Env  []string // is added to outlog's environment
	// Grace is the time until the processes that the application leaves behind are killed.
	Grace time.Duration
	// Limited makes Grace apply to the application too, from its first stop signal on. On Windows it always does.
	Limited bool
}

// IsStop reports whether a signal asks a process to end.
func IsStop(s os.Signal) bool {
	return s == syscall.SIGINT || s == syscall.SIGTERM || s == syscall.SIGQUIT
}

// StartError is returned when the application cannot be started.
type StartError struct{ Err error }

func (e *StartError) Error() string { return "cannot start the application: " + e.Err.Error() }

// Status returns the exit status that a shell has for the same failure.
func (e *StartError) Status() int {
	if errors.Is(e.Err, exec.ErrNotFound) || errors.Is(e.Err, fs.ErrNotExist) {
		return 127
	}
	return 126
}

// ExitError is the status of an application that has not ended with 0. After signal n it is 128+n.
type ExitError int

// Killed is the status after SIGKILL.
const Killed ExitError = 137

func (e ExitError) Error() string {
	return fmt.Sprintf("the application ended with status %d", int(e))
}

// Find returns a *StartError unless a program exists and is executable.
func Find(program string) error {
	_, err := exec.LookPath(program)
	if err == nil {
		return nil
	}
	if strings.ContainsAny(program, " =") {
		err = fmt.Errorf("%w; the command runs without a shell, so write -- sh -c 'COMMAND LINE'", err)
	}
	return &StartError{err}
}

// Run returns when the application and the processes that it has left behind have ended. It passes
// signals on. Errors: *StartError and ExitError.
func (c Command) Run(signals <-chan os.Signal) error {
	stdin := int(os.Stdin.Fd())
	modes, _ := term.GetState(stdin) // nil without a terminal
	status, err := c.run(signals)
	now, _ := term.GetState(stdin)
	changed := modes != nil && now != nil && *now != *modes
	if changed && ExitError(status) == Killed {
		_ = term.Restore(stdin, modes) // the application could not, and a shell does so only for its own killed child
	}
	if err != nil {
		return &StartError{err}
	}
	if status != 0 {
		return ExitError(status)
	}
	return nil
}

// attached returns a command with the standard files of this process.
func attached(program string, args ...string) *exec.Cmd {
	cmd := exec.Command(program, args...)
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	return cmd
}
