package chaos

import "errors"

var errNoFreeze = errors.New("this system cannot suspend and resume a process")

var errOpenFilesLocked = errors.New("this system lets no program remove or empty a file that is open")

// checkOpenFileRemoval returns an error, because Windows cannot remove or truncate an open file.
func checkOpenFileRemoval() error { return errOpenFilesLocked }

func checkFreezeSupport() error { return errNoFreeze }

func (p *process) freeze() error { return errNoFreeze }

func (p *process) thaw() error { return errNoFreeze }
