//go:build !linux && !darwin && !freebsd && !windows

package platform

// lockFile would be a database file that can be locked; here there is none.
type lockFile struct{}

func openToLock(string) (*lockFile, error) { return &lockFile{}, nil }

func (*lockFile) lock() (bool, error) { return true, nil }

func (*lockFile) release() {}

func usedElsewhere(string) bool { return false }
