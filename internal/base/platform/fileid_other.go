//go:build !linux && !darwin && !freebsd

package platform

// FileID cannot tell a file from its copies on this system.
func FileID(string) string { return "" }
