package chaos

import "errors"

var errNoFreeze = errors.New("this system cannot stop a process and let it go on")

var errOpenFilesLocked = errors.New("this system lets no program remove or empty a file that is open")

// openFilesLocked is why an open file cannot be removed or emptied.
func openFilesLocked() error { return errOpenFilesLocked }

func freezeImpossible() error { return errNoFreeze }

func (p *process) freeze() error { return errNoFreeze }

func (p *process) thaw() error { return errNoFreeze }
