//go:build unix

package child

import (
	"fmt"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"
)

// underNohup is read before outlog catches SIGHUP, after which a child would no longer inherit it.
var underNohup = signal.Ignored(syscall.SIGHUP)

// Passed lists the signals that the caller should catch for the application. SIGHUP is outlog's own.
var Passed = []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGQUIT, syscall.SIGWINCH, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGALRM}

// run starts a keeper with a pipe. A byte on the pipe is a signal for the
// application, and the end of the pipe means that outlog is gone.
func (c Command) run(signals <-chan os.Signal) (status int, err error) {
	self, err := executable()
	if err != nil {
		return 0, err
	}
	keepersEnd, requests, err := os.Pipe()
	if err != nil {
		return 0, err
	}
	defer keepersEnd.Close()
	defer requests.Close()
	cmd := attached(self)
	flags := []string{fmt.Sprint("-grace=", c.Grace), fmt.Sprint("-limited=", c.Limited), fmt.Sprint("-nohup=", underNohup)}
	cmd.Args = slices.Concat([]string{os.Args[0], KeeperArg}, flags, []string{"--"}, c.Args)
	cmd.Env = append(os.Environ(), c.Env...)
	cmd.ExtraFiles = []*os.File{keepersEnd}
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	ended := make(chan struct{})
	defer close(ended)
	go func() {
		for {
			select {
			case s := <-signals:
				_, _ = requests.Write([]byte{byte(s.(syscall.Signal))}) // it fails only after the keeper has ended
			case <-ended:
				return
			}
		}
	}()
	err = cmd.Wait()
	if cmd.ProcessState == nil {
		return 0, err
	}
	return statusOf(cmd.ProcessState.Sys().(syscall.WaitStatus)), nil
}

// statusOf returns the status that a shell would report.
func statusOf(s syscall.WaitStatus) int {
	if s.Signaled() {
		return 128 + int(s.Signal())
	}
	return s.ExitStatus()
}

// DieAlike ends this process with SIGTERM or SIGINT if status says that the application has died of
// it, and otherwise returns. Supervisors accept that after a stop, but take an exit with 143 for a
// failure: Litestream then skips its last replication. Process 1 cannot die of its own signal.
func DieAlike(status int) {
	s := syscall.Signal(status - 128)
	isStop := s == syscall.SIGTERM || s == syscall.SIGINT
	if !isStop || os.Getpid() == 1 {
		return
	}
	signal.Reset(s)
	if syscall.Kill(os.Getpid(), s) == nil {
		time.Sleep(time.Second) // another thread may get the signal
	}
}
