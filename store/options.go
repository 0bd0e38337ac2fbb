package store

import (
	"cmp"
	"fmt"
	"log/slog"
	"time"

	"outlog/internal/base/platform"
)

// Options configures a DB. The zero value of each field is its default.
type Options struct {
	// Path is the database file, or a symbolic link to it. Required. Its directory
	// must exist.
	Path string
	// MustExist refuses to create the file (ErrMissing). Default: create it.
	MustExist bool
	// NoMigrate opens a database of exactly this program's version for writing,
	// without the owner's part: nothing is created or migrated (ErrMissing,
	// ErrNewer, ErrForeign). For commands beside a running owner. Migrations
	// then only names the sets whose versions are compared.
	NoMigrate bool
	// Synchronous is "FULL" (default: a committed Update survives power loss)
	// or "NORMAL" (it survives a killed process; power loss may take the last
	// commits, never tear them).
	Synchronous string
	// Readers is the size of the reader pool, 2 to 64, of which Run keeps one. 0: 4.
	Readers int
	// CacheMiB is the page cache of the writer, 1 to 4096 MiB. 0: 16. Readers
	// have a sixteenth of it each.
	CacheMiB int
	// BusyTimeout is how long a write waits for other processes, 1 ms to
	// 10 min. 0: 5 s.
	BusyTimeout time.Duration
	// ExternalCheckpoint leaves checkpoints to another program, such as
	// Litestream, which must see every page of the write-ahead log before it is
	// used again: this one makes none while that program has the file open. The log
	// then grows until the other makes one. Default: checkpoints are made here.
	ExternalCheckpoint bool
	// AllowNetworkFS also opens a file on a network file system, where locks do not
	// hold between machines. Default: refuse it (ErrNetworkFS).
	AllowNetworkFS bool
	// Migrations are the application's own tables; the core's come first.
	Migrations []Migrations
	// Logger receives the store's messages. nil: none.
	Logger *slog.Logger
	// Now is the clock for timestamps. nil: time.Now.
	Now func() time.Time
	// Failpoint, when set, is called at the named points of the write path; an
	// error fails the step. For tests only.
	Failpoint func(point string) error

	immutable bool // the file is read without log and locks, see filesystem.go
}

func (o Options) withDefaults() (Options, error) {
	if o.Path == "" {
		return o, invalid("Path", `""`, "a file name")
	}
	if err := checkName(o.Path); err != nil {
		return o, err
	}
	o.Path = platform.Resolve(o.Path)
	o.Synchronous = cmp.Or(o.Synchronous, "FULL")
	if o.Synchronous != "FULL" && o.Synchronous != "NORMAL" {
		return o, invalid("Synchronous", o.Synchronous, "FULL or NORMAL")
	}
	err := cmp.Or(
		platform.Option("Readers", &o.Readers, 4, 2, 64),
		platform.Option("CacheMiB", &o.CacheMiB, 16, 1, 4096),
		platform.Option("BusyTimeout", &o.BusyTimeout, 5*time.Second, time.Millisecond, 10*time.Minute),
	)
	if err != nil {
		return o, fmt.Errorf("%w: %w", ErrInvalidOption, err)
	}
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	if o.Now == nil {
		o.Now = time.Now
	}
	return o, nil
}
