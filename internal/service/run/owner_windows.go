package run

func ownerBesideRoot(string) string { return "" }
