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

// adoptOrphans makes this process a subreaper, which inherits the orphans of its descendants. It
// also arranges for the command to be killed when the calling thread exits.
func adopt(cmd *exec.Cmd) {
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) // If a sandbox refuses, orphans go to process 1.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}

// childrenOf returns the ids of a process's children.
func childrenOf(parent int) (pids []int) {
	if seen, _ := os.Readlink("/proc/self"); seen != strconv.Itoa(os.Getpid()) {
		return nil // This /proc belongs to another PID namespace.
	}

	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}

		// The format is "PID (NAME) STATE PARENT …", and NAME may contain spaces and parentheses.
		stat := readProc(pid, "stat")
		fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
		if len(fields) > 1 && fields[1] == strconv.Itoa(parent) {
			pids = append(pids, pid)
		}
	}
	return pids
}

// readProc returns the content of /proc/PID/NAME, or "" if the process has exited.
func readProc(pid int, name string) string {
	text, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/" + name)
	return string(text)
}

// inSignalMask reports whether a signal is in one of the masks of /proc/PID/status: SigIgn for
// ignored signals, or SigCgt for caught signals.
func inMask(pid int, set string, s syscall.Signal) bool {
	_, line, _ := strings.Cut(readProc(pid, "status"), "\n"+set+":\t")
	digits, _, _ := strings.Cut(line, "\n")
	mask, _ := strconv.ParseUint(digits, 16, 64)
	return mask&(1<<(s-1)) != 0
}

func ignores(pid int, s syscall.Signal) bool { return inMask(pid, "SigIgn", s) }

// signalRecipients returns the processes to which a signal for the application is sent. The
// application may be a wrapper, such as a shell or npm, that does not forward signals to the real
// server.
func recipients(application int, s syscall.Signal) []int {
	// On SIGTERM a shell dies or runs its trap, and stopOrphans then handles its children.
	if s == syscall.SIGTERM {
		return []int{application}
	}

	// A shell defers SIGINT until its command has exited, and may ignore SIGQUIT. So these signals go
	// to its commands too.
	pids := append(behindShells(application), application)
	if IsStop(s) {
		return pids
	}

	isWrapper := isShell(application) || isNPM(application)
	if !isWrapper {
		return pids
	}

	// Any other signal is meant for a server that handles it, and must not kill the server's wrapper or
	// helpers.
	return slices.DeleteFunc(pids, func(pid int) bool { return isNPM(pid) || !handles(pid, s) })
}

// descendantsBehindShells returns the descendants that a signal to pid would not reach, because
// their parent is a shell that forwards no signals. npm does forward signals, but only to the shell
// that runs its script. A shell with a trap for SIGTERM is trusted to manage its own children.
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

// isNPM recognizes npm by its process title, which npm sets to a text such as "npm start".
func isNPM(pid int) bool { return strings.HasPrefix(programOf(pid), "npm ") }

// handlesSignal reports whether a process has a handler or a trap for a signal.
func handles(pid int, s syscall.Signal) bool {
	// With a trap on EXIT, bash catches every fatal signal, but still dies of it. Such a shell is
	// recognized by catching even the rarely used SIGVTALRM.
	trapsExit := isShell(pid) && inMask(pid, "SigCgt", syscall.SIGVTALRM)
	return inMask(pid, "SigCgt", s) && !trapsExit
}
