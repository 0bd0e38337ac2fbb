//go:build (unix && !linux) || asmacos

package command

import (
	"context"
	"syscall"
)

// processAttributes gives a program its own process group.
func processAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// ReapOrphans does nothing, because outlog is process 1 only in Linux containers.
func ReapOrphans(context.Context) {}
