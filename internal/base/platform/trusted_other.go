//go:build !unix

package platform

import "os"

// IsTrusted trusts every file, because this system has no user ids to compare.
func IsTrusted(string) bool { return true }

func giveToFolderOwner(*os.File) {}
