package appfile

import "io/fs"

// mayRead has nothing to refuse: files inherit their rights from the folder.
func mayRead(string, fs.FileInfo) error { return nil }

func onReadOnlyMount(string) bool { return false }
