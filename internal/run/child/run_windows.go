package child

import (
	"os"
	"syscall"
	"time"

	"outlog/internal/base/platform"
)

// ForwardedSignals lists the signals that the caller should catch and pass to Command.Run.
var ForwardedSignals = []os.Signal{syscall.SIGINT, syscall.SIGTERM}

// run runs the application in a job object. It forwards no signals, because the console sends
// Ctrl-C to the application directly. The first signal only starts the grace period.
func (c Command) run(signals <-chan os.Signal) (status int, err error) {
	cmd := commandWithStdio(c.Args[0], c.Args[1:]...)
	cmd.Env = append(os.Environ(), c.Env...)
	job, err := platform.StartJob(cmd, 0)
	if err != nil {
		return 0, err
	}
	defer job.Close()

	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()

	var deadline <-chan time.Time
	for {
		select {
		case <-signals:
			signals = nil
			deadline = time.After(c.GracePeriod)
		case <-deadline:
			job.Kill()
		case err := <-ended:
			if cmd.ProcessState == nil {
				return 0, err
			}
			return cmd.ProcessState.ExitCode(), nil
		}
	}
}

// RunKeeper returns the status for wrong usage, because Windows needs no keeper.
func RunKeeper([]string) int { return statusUsage }

// ReraiseStopSignal does nothing, because no process dies of a signal on Windows.
func ReraiseStopSignal(int) {}
