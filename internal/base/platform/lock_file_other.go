//go:build !linux && !darwin && !freebsd && !windows

package platform

// databaseFile would be a database file that can be locked; here there is none.
type databaseFile struct{}

func openToLock(string) (*databaseFile, error) { return &databaseFile{}, nil }

func (*databaseFile) lock() (bool, error) { return true, nil }

func (*databaseFile) release() {}

func isOwnedUnderOtherName(string) bool { return false }
