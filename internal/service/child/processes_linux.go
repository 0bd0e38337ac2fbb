package child

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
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

// childrenOf returns the ids of a process's children.
func childrenOf(parent int) (pids []int) {
	if seen, _ := os.Readlink("/proc/self"); seen != strconv.Itoa(os.Getpid()) {
		return nil // /proc has the ids of another namespace
	}
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		stat := readProc(pid, "stat") // "ID (NAME) STATE PARENT …"
		fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
		if len(fields) > 1 && fields[1] == strconv.Itoa(parent) {
			pids = append(pids, pid)
		}
	}
	return pids
}

// readProc returns a file about a process, or "" if that has ended.
func readProc(pid int, name string) string {
	text, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/" + name)
	return string(text)
}

// inMask reports whether one of a process's sets of signals has s.
func inMask(pid int, set string, s syscall.Signal) bool {
	_, line, _ := strings.Cut(readProc(pid, "status"), "\n"+set+":\t")
	digits, _, _ := strings.Cut(line, "\n")
	mask, _ := strconv.ParseUint(digits, 16, 64)
	return mask&(1<<(s-1)) != 0
}

func ignores(pid int, s syscall.Signal) bool { return inMask(pid, "SigIgn", s) }

// recipients returns the processes that should get a signal for an application.
//
// A shell dies of SIGTERM or runs its trap, and what it leaves behind is asked afterwards. But it holds SIGINT
// back until its command has ended, and may ignore SIGQUIT. Any other signal is for a server that
// expects it, and must not kill its shell or its helpers.
func recipients(application int, s syscall.Signal) []int {
	pids := append(behindShells(application), application)
	switch {
	case s == syscall.SIGTERM:
		return []int{application}
	case IsStop(s), !isShell(application) && !isNPM(application):
		return pids
	}
	return slices.DeleteFunc(pids, func(pid int) bool { return isNPM(pid) || !handles(pid, s) })
}

// behindShells returns the descendants of a process that get no signal from it. npm passes signals on, but only to
// the shell that runs its script. A script with a trap for SIGTERM decides for itself.
func behindShells(pid int) (pids []int) {
	isPlainShell := isShell(pid) && !handles(pid, syscall.SIGTERM) && !ignores(pid, syscall.SIGTERM)
	if !isPlainShell && !isNPM(pid) {
		return nil
	}
	for _, child := range childrenOf(pid) {
		pids = append(pids, behindShells(child)...)
		if isPlainShell {
			pids = append(pids, child)
		}
	}
	return pids
}

func programOf(pid int) string {
	program, _, _ := strings.Cut(readProc(pid, "cmdline"), "\x00")
	return program
}

func isShell(pid int) bool {
	return slices.Contains([]string{"sh", "ash", "dash", "bash", "ksh", "zsh"}, filepath.Base(programOf(pid)))
}

// isNPM relies on npm's title, which is its command line.
func isNPM(pid int) bool { return strings.HasPrefix(programOf(pid), "npm ") }

// handles reports whether a process has a handler or a trap for a signal. For a trap on EXIT, bash catches
// every fatal signal, and then dies.
func handles(pid int, s syscall.Signal) bool {
	trapsExit := isShell(pid) && inMask(pid, "SigCgt", syscall.SIGVTALRM)
	return inMask(pid, "SigCgt", s) && !trapsExit
}
