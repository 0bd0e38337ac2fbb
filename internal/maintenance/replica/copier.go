package replica

import (
	"context"
	"errors"
	"log/slog"
	"time"
)

var (
	// ErrTaken is returned when another machine, or a copy of this one, has the replica. The node must stop.
	ErrTaken = errors.New("another machine has the replica")

	// ErrMustRestart is returned when a file can be replicated again only after the node was closed.
	ErrMustRestart = errors.New("on this system the replica continues only after a restart")

	// ErrNoFile is returned for a file that is missing or empty, and so has nothing to replicate.
	ErrNoFile = errors.New("the file is missing or empty")

	// ErrEmpty is returned by Remote.Find for an address that has no complete generation.
	ErrEmpty = errors.New("there is no replica at this address")
)

// BlockedError is a failure of a round that waiting will not end. Its text says what to do.
type BlockedError struct{ Err error }

func (e BlockedError) Error() string { return e.Err.Error() }
func (e BlockedError) Unwrap() error { return e.Err }

// Linked is set by package outlog/replica, so that other programs link no part of Litestream.
var Linked struct {
	// Open returns ErrTaken if it can tell so within a few seconds. It opens none of the files.
	Open func(context.Context, Setup) (Copier, error)
	// Connect makes no request.
	Connect func(Address) Remote
}

// Setup describes the work of a Copier.
type Setup struct {
	Address          Address
	Log              string
	ApplicationFiles []string

	IsRunLog bool // The log belongs to `outlog run`.
	IsNewLog bool // The log is about to be created, and no recovery has asked for that.

	// CheckShared returns an error unless it is safe to open an application's file for writing.
	CheckShared func(path string) error

	Logger *slog.Logger

	// CompactionInterval is 30 seconds if it is zero. Tests shorten it, and with it all times of the maintenance.
	CompactionInterval time.Duration
}

// Copier makes the replicas of a node's files. It is safe for concurrent use, and starts no work by itself.
type Copier interface {
	// Copy copies a file's new commits into the local folder, and reports whether the file needs an Upload.
	Copy(ctx context.Context, path string) (isPending bool, err error)

	// Upload returns nil once the replica has all earlier commits of a file, and every later restore will have them.
	Upload(ctx context.Context, path string) error

	// Maintain compacts, renews and deletes what is due. It returns the error of the last maintenance, also if none
	// was due. Only one call may run at a time.
	Maintain(ctx context.Context) error

	// Close closes the files. No other call may be running.
	Close()
}

// Remote is a replica as a restore sees it.
type Remote interface {
	// Find returns the newest complete generation that can be restored as it was at a time, or as it is now if the
	// time is zero.
	Find(ctx context.Context, at time.Time) (Generation, error)

	// Claim stops the replica's present owner. Once a folder in StateFolder has the returned file, its log is the
	// new owner. A Find after Claim has everything that was ever confirmed.
	Claim(ctx context.Context, purpose Purpose) (StateFile, error)

	// Download writes one file of a generation to a path that does not exist.
	Download(ctx context.Context, from Generation, name, path string) error

	Close()
}

// Generation describes a complete set of files in a replica.
type Generation struct {
	Number   uint64
	Names    []string // LogName, and the base names of the application's files
	IsRunLog bool
	At       time.Time // the argument of Find
}

// Purpose describes the log for which a claim is made.
type Purpose struct {
	At       time.Time // the time whose state is restored, or zero
	IsNewLog bool      // The next start creates the log.
}

// StateFile is the local record of a claim.
type StateFile struct {
	Name       string
	Content    []byte
	Generation uint64 // the one that is claimed
}
