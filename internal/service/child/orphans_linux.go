package child

import (
	"bytes"
	"os"
	"os/exec"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// executable returns a path of this program that also works after an upgrade has replaced its file.
func executable() (string, error) { return "/proc/self/exe", nil }

// adopt makes this process inherit the orphans of a command, and the command die with the calling thread.
func adopt(cmd *exec.Cmd) {
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) // if a sandbox refuses, they go to process 1
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}

// children returns the ids of this process's children.
func children() (pids []int) {
	self := strconv.Itoa(os.Getpid())
	if seen, _ := os.Readlink("/proc/self"); seen != self {
		return nil // /proc has the ids of another namespace
	}
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		stat, _ := os.ReadFile("/proc/" + entry.Name() + "/stat") // "ID (NAME) STATE PARENT …", unless it has ended
		fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
		if len(fields) > 1 && string(fields[1]) == self {
			pids = append(pids, pid)
		}
	}
	return pids
}
