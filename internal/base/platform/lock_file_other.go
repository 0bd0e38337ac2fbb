//go:build !linux && !darwin && !freebsd && !windows

package platform

// databaseFile is a stub. On this system, owners under another name are not detected.
type databaseFile struct{}

func openToLock(string) (*databaseFile, error) { return &databaseFile{}, nil }

func (*databaseFile) lock() (bool, error) { return true, nil }

func (*databaseFile) release() {}

func isOwnedUnderOtherName(string) bool { return false }
