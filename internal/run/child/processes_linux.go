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

	"outlog/internal/base/platform"
)

// executable returns a path of this program that also works after an upgrade has replaced its file.
func executable() (string, error) { return "/proc/self/exe", nil }

// adoptOrphans makes this process a subreaper, which inherits the orphans of its descendants. It
// also arranges for the command to be killed when the calling thread exits.
func adoptOrphans(cmd *exec.Cmd) {
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) // If a sandbox refuses, orphans go to process 1.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}

// childrenOf returns the ids of a process's children.
func childrenOf(parent int) (pids []int) {
	if ownPID, _ := os.Readlink("/proc/self"); ownPID != strconv.Itoa(os.Getpid()) {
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
func inSignalMask(pid int, maskName string, sig syscall.Signal) bool {
	_, line, _ := strings.Cut(readProc(pid, "status"), "\n"+maskName+":\t")
	digits, _, _ := strings.Cut(line, "\n")
	mask, _ := strconv.ParseUint(digits, 16, 64)
	return mask&(1<<(sig-1)) != 0
}

func ignoresSignal(pid int, sig syscall.Signal) bool { return inSignalMask(pid, "SigIgn", sig) }

// signalRecipients returns the processes to which a signal for the application is sent. The
// application may be a wrapper, such as a shell or npm, that does not forward signals to the real
// server.
func signalRecipients(appPID int, sig syscall.Signal) []int {
	// On SIGTERM a shell dies or runs its trap, and stopOrphans then handles its children.
	if sig == syscall.SIGTERM {
		return []int{appPID}
	}

	// A shell defers SIGINT until its command has exited, and may ignore SIGQUIT. So these signals
	// go to its commands too.
	pids := append(descendantsBehindShells(appPID), appPID)
	if platform.IsStopSignal(sig) {
		return pids
	}

	isWrapper := isShell(appPID) || isNPM(appPID)
	if !isWrapper {
		return pids
	}

	// Any other signal is meant for a server that handles it, and must not kill the server's
	// wrapper or helpers.
	return slices.DeleteFunc(pids, func(pid int) bool { return isNPM(pid) || !handlesSignal(pid, sig) })
}

// descendantsBehindShells returns the descendants of pid that must be signalled directly, because
// their parent is a shell that forwards no signals. For npm → sh → node, it returns only node,
// because npm itself forwards signals to sh.
//
// A shell that traps or ignores SIGTERM is trusted to manage its own children.
func descendantsBehindShells(pid int) (pids []int) {
	isPlainShell := isShell(pid) && !handlesSignal(pid, syscall.SIGTERM) && !ignoresSignal(pid, syscall.SIGTERM)
	if !isPlainShell && !isNPM(pid) {
		return nil
	}

	for _, child := range childrenOf(pid) {
		pids = append(pids, descendantsBehindShells(child)...)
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
func handlesSignal(pid int, sig syscall.Signal) bool {
	// With a trap on EXIT, bash catches every fatal signal, but still dies of it. Such a shell is
	// recognized by catching even the rarely used SIGVTALRM.
	trapsExit := isShell(pid) && inSignalMask(pid, "SigCgt", syscall.SIGVTALRM)
	return inSignalMask(pid, "SigCgt", sig) && !trapsExit
}
