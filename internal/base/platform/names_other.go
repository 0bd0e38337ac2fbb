//go:build !unix

package platform

// Links returns 1: the operating system is not asked.
func Links(string) int { return 1 }

// Writable returns true: the operating system is not asked.
func Writable(string) bool { return true }
