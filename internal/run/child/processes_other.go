//go:build unix && !linux

package child

import (
	"os"
	"os/exec"
	"syscall"
)

func executable() (string, error) { return os.Executable() }

// adoptOrphans does nothing: on these systems, orphans go to process 1.
func adoptOrphans(*exec.Cmd) {}

// childrenOf returns nil, because here the keeper has no child other than the application.
func childrenOf(int) []int { return nil }

// signalRecipients returns only the application, because these systems have no /proc in which to
// find its descendants.
func signalRecipients(appPID int, _ syscall.Signal) []int { return []int{appPID} }

func ignoresSignal(int, syscall.Signal) bool { return false }
