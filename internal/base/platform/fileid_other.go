//go:build !linux && !darwin && !freebsd

package platform

import "time"

// FileID returns "", because file ids are not supported on this system.
func FileID(string) string { return "" }

// BirthTime returns the zero time, because creation times are not supported on this system.
func BirthTime(string) time.Time { return time.Time{} }
