package serviceclient

import "outlog/internal/base/platform"

// Owner returns the process that holds the lock of a log's database, or nil if none does.
func Owner(database string) (*platform.Owner, error) {
	owner, hasOwner, err := platform.OwnerOf(database)
	if !hasOwner {
		return nil, err
	}
	return &owner, err
}

// IsRunning reports whether a process holds the lock. It returns false if the lock cannot be read.
func IsRunning(database string) bool {
	owner, _ := Owner(database)
	return owner != nil
}
