//go:build unix

package cli

import (
	"fmt"
	"os"
	"os/user"
	"strconv"
	"syscall"

	"outlog/internal/base/human"
)

// refuseRoot returns an error if this process runs as root, and another user owns the database.
func refuseRoot(database string) error {
	info, err := os.Stat(database)
	if err != nil {
		return err
	}
	if os.Geteuid() != 0 {
		return nil
	}
	uid := info.Sys().(*syscall.Stat_t).Uid
	if uid == 0 {
		return nil
	}

	id := strconv.Itoa(int(uid))
	name := "#" + id // sudo accepts this form for a user without a name.
	if u, err := user.LookupId(id); err == nil {
		name = u.Username
	}
	return fmt.Errorf("%s belongs to another user, who could not open stream files that root creates; "+
		"use `sudo -u %s outlog …`", database, human.ShellQuote(name))
}
