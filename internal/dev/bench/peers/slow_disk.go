package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"time"
)

// runOnSlowDisk runs this program again, with each sync delayed. strace adds the delay to the system call,
// so it is the same for all queues, whether SQLite or the queue itself syncs.
func runOnSlowDisk(ctx context.Context, delay time.Duration) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	fmt.Printf("\nWith %v added to each sync:\n", delay)

	straceArgs := []string{
		"-f", "--seccomp-bpf", "-o", os.DevNull, "-e", "signal=none", "-e", "trace=fsync,fdatasync",
		"-e", fmt.Sprint("inject=fsync,fdatasync:delay_exit=", delay.Microseconds()), self,
	}
	cmd := exec.CommandContext(ctx, "strace", slices.Concat(straceArgs, os.Args[1:], []string{"-slow-sync", "0"})...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("the slow disk, which -slow-sync 0 leaves out: %w", err)
	}
	return nil
}
