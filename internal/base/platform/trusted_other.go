//go:build !unix

package platform

// IsTrusted trusts every file, because this system has no user ids to compare.
func IsTrusted(string) bool { return true }

func giveToFolderOwner(*os.File) {}
