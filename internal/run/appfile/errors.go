package appfile

import (
	"errors"
	"fmt"

	"outlog/internal/run/intake"
)

var (
	// ErrContainsLog is returned for a file that contains an outlog log, and so needs no intake.
	ErrContainsLog = errors.New("the file holds an outlog log already")
	// ErrTable is wrapped by every *TableError.
	ErrTable = errors.New("the outbox table cannot be read")
	// ErrWrongUser is returned when this process does not run as the file's owner.
	ErrWrongUser = errors.New("the file belongs to another user")
	// ErrOwned is returned while another outlog process has claimed the file.
	ErrOwned = errors.New("another outlog process reads the file")
	// ErrNoDatabase is returned for a file that is not an SQLite database.
	ErrNoDatabase = errors.New("the file is not an SQLite database")
	// ErrNetworkFS is returned for a file on a network file system, where SQLite's
	// locks do not hold between machines.
	ErrNetworkFS = errors.New("the file is on a network file system")
	// ErrMountedAlone is returned for a file that is mounted into a container without its
	// directory. outlog would not see the commits in its -wal.
	ErrMountedAlone = errors.New("the file is mounted alone, without its -wal")
	// ErrInvalidOption is returned by New for an option out of its range.
	ErrInvalidOption = errors.New("invalid option")
)

// TableError says what is wrong with the outbox table, and how to fix it.
type TableError struct {
	Path, Table string
	Problem     string
	Fix         string

	resemblesOutbox bool // The table has most of the columns that an outbox table requires.
}

func (e *TableError) Error() string {
	return fmt.Sprintf("table %s in %s %s; %s", e.Table, e.Path, e.Problem, e.Fix)
}

func (e *TableError) Unwrap() error { return ErrTable }

// absentError says that the file or its table is missing. It may have existed before.
type absentError string

func (e absentError) Error() string { return string(e) }
func (e absentError) Unwrap() error { return intake.ErrAbsent }

func absentErrorf(format string, args ...any) error { return absentError(fmt.Sprintf(format, args...)) }

func ownedError(path string) error { return fmt.Errorf("%w: %s; stop the other one", ErrOwned, path) }
