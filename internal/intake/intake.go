package intake

import (
	"context"
	"embed"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"outlog/internal/retry"
	"outlog/outbox"
	"outlog/store"
)

//go:embed migrations/*.sql
var files embed.FS

// Migrations makes the intake's tables in the log's database: for
// node.Options.Migrations.
var Migrations = store.Migrations{Table: "intake_migrations", FS: files, Dir: "migrations"}

// Options configures an Intake. The zero value of each field is its default.
type Options struct {
	// From says where to begin in a source of which the log knows no row: Beginning
	// or Now. Empty: at the beginning, unless there are more than 100 rows; then
	// Check returns a *FromError, and Run waits.
	From string
	// Keep leaves taken rows in the source. Default: remove them.
	Keep bool
	// Logger receives the intake's messages. nil: none.
	Logger *slog.Logger
}

// Values of Options.From.
const (
	Beginning = "beginning"
	Now       = "now"
)

// manyRows is the number of rows above which a first start asks where to begin.
const manyRows = 100

// Intake takes the rows of one source into a log.
type Intake struct {
	db     *store.DB
	log    *outbox.Log
	source Source
	opts   Options

	// Owned by the goroutine in Run:
	place   Place
	begun   bool // place was read
	outage  retry.Outage
	removal removal

	status atomic.Pointer[Status]
}

// New returns an intake that fills log, which is db's. It does no I/O. db must have
// been opened with Migrations.
func New(db *store.DB, log *outbox.Log, source Source, o Options) (*Intake, error) {
	if o.From != "" && o.From != Beginning && o.From != Now {
		return nil, fmt.Errorf("%w: From = %q, must be %s or %s", ErrInvalidOption, o.From, Beginning, Now)
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	o.Logger = o.Logger.With("source", source.Name())
	in := &Intake{db: db, log: log, source: source, opts: o}
	in.status.Store(&Status{Source: source.Name(), State: Starting, Since: time.Now()})
	return in, nil
}

// Check looks at the source once, without taking anything. Call it before Run, to end
// a start that cannot succeed. A source that is not there yet is no error.
//
// Errors: *FromError, the source's own, or the store's.
func (in *Intake) Check(ctx context.Context) error {
	err := in.begin(ctx, false)
	if errors.Is(err, ErrAbsent) {
		err = nil
	}
	return errors.Join(err, in.source.Close())
}

// Run takes the source's rows until ctx ends, then returns nil. Trouble with the
// source or the database does not end Run: Status reports it, and Run tries again.
func (in *Intake) Run(ctx context.Context) error {
	commits, stop := in.db.SubscribeAll() // a person may have redriven a held row
	defer stop()
	for ctx.Err() == nil {
		more, err := in.step(ctx)
		in.tell(ctx, err)
		switch {
		case err != nil:
			if retry.Pause(ctx, retryEvery) && !store.IsUnavailable(err) {
				in.wait(ctx, commits, retryUnchanged)
			}
		case !more:
			in.wait(ctx, commits, in.untilRemoval())
		}
	}
	return in.source.Close()
}

// How long Run waits after a failure: the minimum, and the wait while an absent or
// unreadable source does not change.
const (
	retryEvery     = 250 * time.Millisecond
	retryUnchanged = 10 * time.Second
)

// wait returns when there may be rows, or after limit if there is one. While rows are
// held it also returns after a commit, which may be a person's decision about them.
func (in *Intake) wait(ctx context.Context, commits <-chan struct{}, limit time.Duration) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if limit > 0 {
		defer time.AfterFunc(limit, cancel).Stop()
	}
	if in.Status().Held == 0 {
		in.source.Wait(ctx)
		return
	}
	var watch sync.WaitGroup
	watch.Go(func() {
		select {
		case <-commits:
			cancel()
		case <-ctx.Done():
		}
	})
	in.source.Wait(ctx)
	cancel()
	watch.Wait()
}

// step takes the next rows. more reports that further rows may be ready.
func (in *Intake) step(ctx context.Context) (more bool, err error) {
	if !in.begun {
		if err := in.begin(ctx, true); err != nil {
			return false, err
		}
		in.begun = true
		if err := in.countHeld(ctx); err != nil {
			return false, err
		}
	}
	if err := in.retryDue(ctx); err != nil {
		return false, err
	}
	b, err := in.source.Read(ctx, in.place)
	if err != nil {
		return false, err
	}
	if b.Again != "" {
		in.opts.Logger.Warn("the source is read again from its beginning; known rows are passed over", "reason", b.Again)
		in.update(func(s *Status) { s.Again, s.AgainAt = b.Again, time.Now() })
	}
	if len(b.Rows) == 0 && b.Again == "" {
		return in.remove(ctx)
	}
	return len(b.Rows) > 0, in.take(ctx, b)
}
