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
var ForwardedSignals = []os.Signal{
	syscall.SIGINT, syscall.SIGTERM, syscall.SIGQUIT,
	syscall.SIGWINCH, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGALRM,
}

// run runs the application through the keeper, a helper process that is its direct parent, and
// returns its exit status. It passes each signal to the keeper as one byte on a pipe. If the pipe
// closes, the keeper knows that outlog is gone.
func (c Command) run(signals <-chan os.Signal) (status int, err error) {
	self, err := executable()
	if err != nil {
		return 0, err
	}
	pipeReader, pipeWriter, err := os.Pipe()
	if err != nil {
		return 0, err
	}
	defer pipeReader.Close()
	defer pipeWriter.Close()

	cmd := commandWithStdio(self)
	flags := []string{
		fmt.Sprint("-grace=", c.GracePeriod),
		fmt.Sprint("-limited=", c.LimitStopTime),
		fmt.Sprint("-nohup=", underNohup),
	}
	cmd.Args = slices.Concat([]string{os.Args[0], KeeperArg}, flags, []string{"--"}, c.Args)
	cmd.Env = append(os.Environ(), c.Env...)
	cmd.ExtraFiles = []*os.File{pipeReader}
	if err := cmd.Start(); err != nil {
		return 0, err
	}

	keeperExited := make(chan struct{})
	defer close(keeperExited)
	go func() {
		for {
			select {
			case sig := <-signals:
				// The write fails only after the keeper has exited.
				_, _ = pipeWriter.Write([]byte{byte(sig.(syscall.Signal))})
			case <-keeperExited:
				return
			}
		}
	}()

	err = cmd.Wait()
	if cmd.ProcessState == nil {
		return 0, err
	}
	return shellStatus(cmd.ProcessState.Sys().(syscall.WaitStatus)), nil
}

// shellStatus returns the status that a shell would report.
func shellStatus(status syscall.WaitStatus) int {
	if status.Signaled() {
		return statusSignalBase + int(status.Signal())
	}
	return status.ExitStatus()
}

// ReraiseStopSignal kills this process with SIGTERM or SIGINT, if status says that the application
// died of that signal. Otherwise it returns. It also returns in process 1, which cannot kill
// itself.
//
// After a stop, supervisors accept death by the signal, but treat the exit status 143 as a failure.
// Litestream, for example, then skips its last replication.
func ReraiseStopSignal(status int) {
	sig := syscall.Signal(status - statusSignalBase)
	isStop := sig == syscall.SIGTERM || sig == syscall.SIGINT
	if !isStop || os.Getpid() == 1 {
		return
	}

	signal.Reset(sig)
	if syscall.Kill(os.Getpid(), sig) == nil {
		time.Sleep(time.Second) // The signal may be delivered to another thread, so wait for it.
	}
}
