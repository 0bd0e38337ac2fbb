//go:build unix

package chaos

import "syscall"

// openFilesLocked is why an open file cannot be removed or emptied.
func openFilesLocked() error { return nil }

func freezeImpossible() error { return nil }

func (p *process) freeze() error { return p.cmd.Process.Signal(syscall.SIGSTOP) }

func (p *process) thaw() error { return p.cmd.Process.Signal(syscall.SIGCONT) }
