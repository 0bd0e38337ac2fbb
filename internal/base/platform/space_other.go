//go:build !linux && !darwin && !freebsd && !windows

package platform

// SpaceOf returns ErrSpaceUnknown.
func SpaceOf(string) (Space, error) { return Space{}, ErrSpaceUnknown }

// IsSameVolume returns false, because that is not known.
func IsSameVolume(string, string) bool { return false }
