package appfile

import (
	"fmt"

	"outlog/internal/base/human"
)

// Lockout says that a file's group may write it, but not a -wal or -shm that outlog creates. An
// application that relies on the group then fails with "attempt to write a readonly database".
type Lockout struct {
	Path     string // with symbolic links resolved
	Group    string
	Blocking string // the path of such a -wal or -shm; empty while there is none

	isFromUmask bool // new files get the group, but the umask withholds its permission at first
}

// Detail says what is wrong.
func (l *Lockout) Detail() string {
	if l.Blocking != "" {
		return fmt.Sprintf("the group %s may write %s, but not %s, so an application that writes through that group fails",
			l.Group, l.Path, l.Blocking)
	}
	if l.isFromUmask {
		return fmt.Sprintf("the group %s may write %s, but with this umask, such a write can fail "+
			"just as outlog creates a -wal or -shm", l.Group, l.Path)
	}
	return fmt.Sprintf("the group %s may write %s, but not a -wal or -shm that outlog creates, "+
		"so an application that writes through that group would fail", l.Group, l.Path)
}

// Advice says how to end the lockout.
func (l *Lockout) Advice(dataDir string) string {
	if l.isFromUmask {
		return "run outlog with `umask 007`, or with UMask=0007 in its systemd unit"
	}
	return fmt.Sprintf("stop outlog, give the files and the data directory to the application's user "+
		"with `chown -R USER: %s* %s`, and run outlog as that user; "+
		"if only the owner writes the file, `chmod g-w %[1]s` is enough",
		human.ShellQuote(l.Path), human.ShellQuote(dataDir))
}
