package cli

// refuseRoot accepts every user: Windows has no root.
func refuseRoot(string) error { return nil }
