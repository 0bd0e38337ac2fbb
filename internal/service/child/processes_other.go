//go:build unix && !linux

package child

import (
	"os"
	"os/exec"
	"syscall"
)

func executable() (string, error) { return os.Executable() }

// adopt does nothing: on these systems, orphans go to process 1.
func adopt(*exec.Cmd) {}

// childrenOf returns none, because the keeper has no child besides the application.
func childrenOf(int) []int { return nil }

// recipients knows only the application, because these systems have no /proc.
func recipients(application int, _ syscall.Signal) []int { return []int{application} }

func ignores(int, syscall.Signal) bool { return false }
