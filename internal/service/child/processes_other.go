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

// behindShells returns none, because these systems have no /proc.
func behindShells(int) []int { return nil }

func ignores(int, syscall.Signal) bool { return false }
