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

// underNohup is true if outlog was started with SIGHUP ignored. It is read at startup, because once
// outlog catches SIGHUP, a child no longer inherits that setting.
var underNohup = signal.Ignored(syscall.SIGHUP)

// ForwardedSignals lists the signals that the caller should catch and pass to Command.Run. SIGHUP
// is not among them, because it makes outlog reload.
var Passed = []os.Signal{
	syscall.SIGINT, syscall.SIGTERM, syscall.SIGQUIT,
	syscall.SIGWINCH, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGALRM,
}

// run starts a keeper, which starts the application, and waits for the keeper to exit. It writes
// each signal as one byte to a pipe. If the pipe closes, the keeper knows that outlog is gone.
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
	flags := []string{
		fmt.Sprint("-grace=", c.Grace),
		fmt.Sprint("-limited=", c.Limited),
		fmt.Sprint("-nohup=", underNohup),
	}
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
				// The write fails only after the keeper has exited.
				_, _ = requests.Write([]byte{byte(s.(syscall.Signal))})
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
		return statusSignalBase + int(s.Signal())
	}
	return s.ExitStatus()
}

// ReraiseStopSignal kills this process with SIGTERM or SIGINT, if status says that the application
// died of that signal. Otherwise it returns. It also returns in process 1, which cannot kill
// itself.
//
// After a stop, supervisors accept death by the signal, but treat the exit status 143 as a failure.
// Litestream, for example, then skips its last replication.
func DieAlike(status int) {
	s := syscall.Signal(status - statusSignalBase)
	isStop := s == syscall.SIGTERM || s == syscall.SIGINT
	if !isStop || os.Getpid() == 1 {
		return
	}

	signal.Reset(s)
	if syscall.Kill(os.Getpid(), s) == nil {
		time.Sleep(time.Second) // The signal may be delivered to another thread, so wait for it.
	}
}
