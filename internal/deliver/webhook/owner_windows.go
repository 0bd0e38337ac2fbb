package webhook

// giveAway does nothing: files inherit their rights from the folder.
func giveAway(string, func(uid, gid int) error) {}
