package cli

// asItsUser accepts every user: Windows has no root.
func asItsUser(string) error { return nil }
