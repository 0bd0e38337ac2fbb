//go:build !linux

package platform

import "os"

// preallocate reports false, so that the caller writes the bytes.
func preallocate(*os.File, int64) bool { return false }
