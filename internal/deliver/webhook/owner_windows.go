package webhook

// copyOwnerIfRoot does nothing, because files inherit their permissions from the folder.
func copyOwnerIfRoot(string, func(uid, gid int) error) {}
