//go:build !linux && !darwin && !freebsd && !windows

package platform

// SpaceOf returns ErrSpaceUnknown.
func SpaceOf(string) (Space, error) { return Space{}, ErrSpaceUnknown }
