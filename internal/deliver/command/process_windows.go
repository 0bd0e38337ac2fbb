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

	ended := make(chan struct{})
	keep := context.AfterFunc(ctx, func() {
		defer close(ended)
		job.Kill()
	})
	err = cmd.Wait()
	if keep() {
		job.Detach() // as on Unix, a program that ends by itself may leave children behind
		return false, err
	}
	<-ended
	return true, err
}

// ReapOrphans does nothing, because Windows has no zombies.
func ReapOrphans(context.Context) {}
