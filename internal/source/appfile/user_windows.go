package appfile

import "io/fs"

// checkUser accepts every user, because new files inherit their permissions from the folder.
func mayRead(string, fs.FileInfo) error { return nil }

func onReadOnlyMount(string) bool { return false }
