package private

// MigrationSpaceError marks the refusal of a migration whose copy of the database does not fit on the disk.
type MigrationSpaceError struct{ Err error }

func (e MigrationSpaceError) Error() string { return e.Err.Error() }

func (e MigrationSpaceError) Unwrap() error { return e.Err }
