package command

import (
	"context"
	"os/exec"

	"golang.org/x/sys/windows"

	"outlog/internal/base/platform"
)

// runProcess runs a program in a job object of its own, which its children join too. It reports
// whether it had to end that job because ctx ended.
func runProcess(ctx context.Context, cmd *exec.Cmd) (stopped bool, err error) {
	// A separate process group shields the program from Ctrl-C, so that it can finish during a
	// graceful stop.
	job, err := platform.StartJob(cmd, windows.CREATE_NEW_PROCESS_GROUP)
	if err != nil {
		return false, err
	}
	defer job.Close()

	jobKilled := make(chan struct{})
	cancelKill := context.AfterFunc(ctx, func() {
		defer close(jobKilled)
		job.Kill()
	})
	err = cmd.Wait()
	if exitedByItself := cancelKill(); exitedByItself {
		job.Detach() // As on Unix, such a program may leave children behind.
		return false, err
	}
	<-jobKilled
	return true, err
}

// ReapOrphans does nothing, because Windows has no zombies.
func ReapOrphans(context.Context) {}
