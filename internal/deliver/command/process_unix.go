//go:build unix

package command

import (
	"context"
	"os/exec"
	"runtime"
	"sync"
	"syscall"
	"time"
)

// These variables keep ReapOrphans from reaping a process that runProcess waits for.
var (
	starting sync.RWMutex // It is read-locked from a process's start until it is in awaitedPIDs.
	awaited  sync.Map
)

// runProcess runs a program in a process group of its own, and reports whether it had to stop
// that group because ctx ended.
func runProcess(ctx context.Context, cmd *exec.Cmd) (stopped bool, err error) {
	// Linux sends the parent-death signal when the thread that started the program exits.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	cmd.SysProcAttr = processAttributes()
	starting.RLock()
	if err := cmd.Start(); err != nil {
		starting.RUnlock()
		return false, err
	}
	awaited.Store(cmd.Process.Pid, cmd)
	defer awaited.CompareAndDelete(cmd.Process.Pid, cmd)
	starting.RUnlock()

	gone := make(chan struct{})
	keep := context.AfterFunc(ctx, func() {
		defer close(gone)
		stopGroup(cmd.Process.Pid)
	})
	err = cmd.Wait()
	if exitedByItself := keep(); exitedByItself {
		return false, err
	}
	<-gone
	return true, err
}

// stopGroup sends SIGTERM to a process group, and SIGKILL if any of its processes is still
// running after killGracePeriod.
func stopGroup(id int) {
	_ = syscall.Kill(-id, syscall.SIGTERM) // it fails only if the group is gone

	deadline := time.Now().Add(stopTime)
	for syscall.Kill(-id, 0) == nil { // Signal 0 only tests whether the group exists.
		if time.Now().After(deadline) {
			_ = syscall.Kill(-id, syscall.SIGKILL)
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
}
