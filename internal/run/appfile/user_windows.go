package appfile

import "io/fs"

// checkUser accepts every user, because new files inherit their permissions from the folder.
func checkUser(string, fs.FileInfo) error { return nil }

func isOnReadOnlyMount(string) bool { return false }

// FindLockout returns nil, because new files inherit their permissions from the folder.
func FindLockout(path, logPath string) *Lockout { return nil }
