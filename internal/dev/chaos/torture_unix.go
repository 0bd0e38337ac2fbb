//go:build unix

package chaos

import "syscall"

// checkOpenFileRemoval returns nil, because Unix can remove or truncate a file that is open.
func checkOpenFileRemoval() error { return nil }

func checkFreezeSupport() error { return nil }

func (p *process) freeze() error { return p.cmd.Process.Signal(syscall.SIGSTOP) }

func (p *process) thaw() error { return p.cmd.Process.Signal(syscall.SIGCONT) }
