package run

func ownerBesideRoot(string) string { return "" }

func isTrusted(string) bool { return true }
