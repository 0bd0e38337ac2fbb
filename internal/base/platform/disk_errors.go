package platform

import "errors"

// ErrSyncFailed matches all errors that follow from a failed sync, whether or not their write is stored.
var ErrSyncFailed = errors.New("the disk has failed to sync, so writes are refused until a restart")

// MigrationSpaceError marks the refusal of a migration whose copy of the database does not fit on the disk.
type MigrationSpaceError struct{ Err error }

func (e MigrationSpaceError) Error() string { return e.Err.Error() }

func (e MigrationSpaceError) Unwrap() error { return e.Err }
