//go:build !linux || asmacos

package store

// isKnownInPlace leaves the check to os.Stat, which has no side effect on these systems.
func (f openedFile) isKnownInPlace() bool { return false }
