//go:build !asmacos

package command

import (
	"context"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"outlog/internal/base/retry"
)

// processAttributes gives a program its own process group, and kills it if outlog is killed.
func processAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// ReapOrphans reaps the orphaned children of commands until ctx ends, if outlog is process 1.
// In a container without an init process they would otherwise stay zombies.
func ReapOrphans(ctx context.Context) {
	if os.Getpid() != 1 {
		return
	}

	childExited := make(chan os.Signal, 1)
	signal.Notify(childExited, syscall.SIGCHLD)
	defer signal.Stop(childExited)

	for retry.Sleep(ctx, 100*time.Millisecond) {
		select {
		case <-childExited:
			reap()
		case <-ctx.Done():
		}
	}
}

// reap reaps every exited child that no other code waits for. Children in outlog's own process
// group were not started by a command, so they are left to the code that started them.
func reap() {
	entries, _ := os.ReadDir("/proc") // Without /proc there is nothing to find.
	startMu.Lock()
	defer startMu.Unlock()

	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue // The entry is not a process.
		}
		if _, isAwaited := awaitedPIDs.Load(pid); isAwaited {
			continue
		}

		group, err := syscall.Getpgid(pid)
		if err != nil {
			continue
		}
		if group != syscall.Getpgrp() {
			_, _ = syscall.Wait4(pid, nil, syscall.WNOHANG, nil) // It fails if pid is not a child.
		}
	}
}
