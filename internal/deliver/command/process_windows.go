package command

import (
	"context"
	"os/exec"
)

// runProcess runs a program, and reports whether it had to kill it because ctx ended.
func runProcess(ctx context.Context, cmd *exec.Cmd) (stopped bool, err error) {
	if err := cmd.Start(); err != nil {
		return false, err
	}
	keep := context.AfterFunc(ctx, func() { _ = cmd.Process.Kill() }) // it fails only if the program has ended
	err = cmd.Wait()
	return !keep(), err
}

// ReapOrphans does nothing, because Windows has no zombies.
func ReapOrphans(context.Context) {}
