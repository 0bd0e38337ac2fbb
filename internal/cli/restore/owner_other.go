//go:build !unix

package restore

import "io/fs"

func belongsToRoot(fs.FileInfo) bool { return false }

func chownLike(string, fs.FileInfo) error { return nil }
