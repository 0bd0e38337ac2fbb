package webhook

// copyOwnerIfRoot does nothing, because files inherit their permissions from the folder.
func giveAway(string, func(uid, gid int) error) {}
