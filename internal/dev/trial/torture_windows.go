package trial

import "errors"

var errNoFreeze = errors.New("this system cannot stop a process and let it go on")

var errOpenFilesHeld = errors.New("this system lets no program remove or empty a file that is open")

// openFilesHeld is why an open file cannot be removed or emptied.
func openFilesHeld() error { return errOpenFilesHeld }

func freezeImpossible() error { return errNoFreeze }

func (p *process) freeze() error { return errNoFreeze }

func (p *process) thaw() error { return errNoFreeze }
