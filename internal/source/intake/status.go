package intake

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"outlog/store"
)

// State says what an intake does.
type State string

// The states of an intake.
const (
	Starting  State = "starting"  // has not read the source yet
	Following State = "following" // imports rows as they appear
	Waiting   State = "waiting"   // the source is not there
	Unused    State = "unused"    // an optional source, or a new tenant's table, is not there
	Failing   State = "failing"   // the source cannot be read, or the log not written
	Copy      State = "copy"      // a tenant's file is held, because it has rows of another file
	Missing   State = "missing"   // a tenant's file is gone, so it has no intake
)

// Status is the state of an intake.
type Status struct {
	Source   string
	Tenant   string // "" for a listed file
	State    State
	Since    time.Time // of the state
	Reason   string    // for Waiting and Failing: why, and what to do
	Full     bool      // it fails because the log has no room, or cannot be written for another reason
	Read     bool      // the source has been read since the start
	WasRead  bool      // by this run or an earlier one
	Optional bool      // see Options
	Expected bool      // it is Waiting, and Options.Expected applies
	Number   int64     // of the last row imported
	Last     int64     // highest number in the source when it was last read

	Taken   int64 // rows that became events since the start
	Known   int64 // rows that had been imported before
	Held    int64 // rows that are invalid, or wait for one that is
	Removed int64 // rows deleted from the source since the start

	Removes bool     // finished rows are deleted
	Swept   bool     // a pass has deleted all finished rows since the start
	Shared  string   // why they are not, if Options.Remove leaves that to the source; see Batch
	Notices []Notice // the latest of each kind
	Stuck   *Stuck   // nil unless finished rows cannot be deleted
	// Unprotected says that events are unfinished whose rows an earlier version may have deleted.
	Unprotected bool
}

// Stuck says why finished rows stay in the source.
type Stuck struct {
	Since  time.Time
	Rows   int // at least so many
	Reason string
	// Unshared says that the cause is ErrUnshared.
	Unshared bool
}

// Notice is something that the intake has dealt with, and that an operator should know.
type Notice struct {
	Kind Kind
	At   time.Time
	Text string // never quotes a payload
}

// Kind is what a notice is about.
type Kind int

// The kinds of notices.
const (
	Fresh    Kind = iota // the data directory is new or restored
	Reread               // the source was replaced, or is read from its beginning
	Reused               // a key came again with other content
	Repeated             // a key came again with the same content
	Late                 // a row appeared below the cursor
	Unclear              // a value was not understood
	invalid              // a row was held; it is only logged, because held rows are listed
)

// board holds the status of an intake, which its jobs change and any goroutine reads.
type board struct {
	status atomic.Pointer[Status]
	logger *slog.Logger
	logged map[Kind]time.Time
}

// Status returns what the intake does. Safe from any goroutine.
func (b *board) Status() Status { return *b.status.Load() }

// BusySince returns when the running step of the import began, or nil if none runs. Safe from any goroutine.
func (in *Intake) BusySince() *time.Time { return in.stepBegan.Load() }

// update changes the status. Only the goroutine in Begin or Run calls it.
func (b *board) update(change func(*Status)) {
	s := b.Status()
	change(&s)
	b.status.Store(&s)
}

// logEvery limits each kind of notice in the log, because every row may cause one.
const logEvery = time.Minute

// notice records and logs a notice.
func (b *board) notice(kind Kind, text string) {
	now := time.Now()
	if kind != invalid {
		b.update(func(s *Status) {
			s.Notices = append(slices.DeleteFunc(slices.Clone(s.Notices), func(n Notice) bool { return n.Kind == kind }), Notice{kind, now, text})
		})
	}
	if now.Sub(b.logged[kind]) < logEvery {
		return
	}
	b.logged[kind] = now
	switch log := b.logger; kind {
	case Fresh:
		log.Warn("the data directory is new or restored", "reason", text)
	case Reread:
		log.Warn("the application's table is read again; rows that were imported before are skipped", "reason", text)
	case invalid:
		log.Warn("a row is invalid, and later rows of its aggregate wait; `outlog intake list` says why", "first", text)
	default:
		log.Warn("a row was imported with a warning", "reason", text)
	}
}

// recordResult records how a step ended. It reports false for a source that has been busy only briefly.
func (in *Intake) recordResult(ctx context.Context, err error) (reported bool) {
	if err != nil && ctx.Err() != nil {
		return true
	}
	if !errors.Is(err, ErrBusy) {
		in.busySince = time.Time{}
	} else if in.busySince.IsZero() {
		in.busySince = time.Now()
	}
	if !in.busySince.IsZero() && time.Since(in.busySince) < busyPatience {
		in.rows.holdDueEvents() // The file may have been locked before its first read.
		return false
	}
	in.rows.endStep(err)

	state, reason := Following, ""
	if in.unused(err) {
		state, err = Unused, nil
	} else if errors.Is(err, errCopy) {
		state, err = Copy, nil
	} else if err != nil {
		state, reason = Failing, err.Error()
		if errors.Is(err, ErrAbsent) {
			state = Waiting
		}
	}
	if s := in.Status(); s.State == state && s.Reason == reason {
		return true
	}
	expected := state == Waiting && in.opts.Expected && !in.begun && !in.origin.required
	if !expected {
		in.outage.Report(ctx, in.opts.Logger, err, "rows cannot be imported", "rows are imported again")
	} else if !in.Status().Expected {
		in.opts.Logger.Info("waiting for the application to create its outbox table")
	}
	in.update(func(s *Status) {
		s.Expected = expected
		if s.State != state {
			s.State, s.Since = state, time.Now()
		}
		s.Reason = reason
		s.WasRead = in.begun || in.origin.required
		s.Full = errors.Is(err, store.ErrUnavailable)
	})
	return true
}
