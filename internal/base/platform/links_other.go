//go:build !unix

package platform

// LinkCount is not implemented on this system, and returns 1.
func LinkCount(string) int { return 1 }

// Writable is not implemented on this system, and returns true.
func Writable(string) bool { return true }
