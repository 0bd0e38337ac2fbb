//go:build !linux && !darwin && !freebsd

package platform

import "time"

// FileID cannot tell a file from its copies on this system.
func FileID(string) string { return "" }

// Born does not know when a file was created on this system.
func Born(string) time.Time { return time.Time{} }
