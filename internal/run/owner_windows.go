package run

func otherOwnerIfRoot(string) string { return "" }
