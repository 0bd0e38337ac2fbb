//go:build unix && !linux

package child

import (
	"os"
	"os/exec"
)

func executable() (string, error) { return os.Executable() }

// adopt does nothing: on these systems, orphans go to process 1.
func adopt(*exec.Cmd) {}

// children returns none, because the keeper has no child besides the application.
func children() []int { return nil }
