package intake

import (
	"context"
	"errors"
	"time"
)

// State says what an intake does.
type State string

// The states of an intake.
const (
	Starting  State = "starting"  // The source has not been read yet.
	Following State = "following" // Rows are imported as they appear.
	Waiting   State = "waiting"   // The source does not exist.
	Unused    State = "unused"    // An optional source, or a new tenant's table, does not exist.
	Failing   State = "failing"   // The source cannot be read, or the log cannot be written.
	Copy      State = "copy"      // A tenant's file is held, because it has rows of another file.
	Missing   State = "missing"   // A tenant's file is gone, so it has no intake.
)

// Status is the state of an intake.
type Status struct {
	Source         string
	Tenant         string // "" for a listed file
	State          State
	Since          time.Time // When State last changed.
	Reason         string    // Why the intake is Waiting or Failing, and what to do.
	LogUnavailable bool      // The intake fails because the log is full, or cannot be written for another reason.
	HasBegun       bool      // This run has read the source.
	WasRead        bool      // This run or an earlier run has read the source.
	Optional       bool      // See Options.Optional.
	Expected       bool      // The intake is Waiting, and Options.Expected applies.
	Cursor         int64     // The number of the last imported row.
	LastRow        int64     // The highest number in the source at the last read.

	Imported   int64 // Rows that have become events in this run.
	Duplicates int64 // Rows that this run has skipped, or found to be imported already.
	Held       int64 // Rows that are invalid, or are blocked by an invalid row.
	Removed    int64 // Rows that this run has deleted from the source.

	RemovesRows    bool            // The intake deletes finished rows.
	HasSwept       bool            // At least one pass of this run has deleted all finished rows.
	SharedReason   string          // Batch.Shared, if Options.Remove leaves the decision to the source.
	Notices        []Notice        // The latest notice of each kind.
	BlockedRemoval *BlockedRemoval // nil unless finished rows cannot be deleted

	// HasLegacyBacklog is true if an earlier version may have deleted the rows of unfinished
	// events.
	HasLegacyBacklog bool
}

// BlockedRemoval says why finished rows stay in the source.
type BlockedRemoval struct {
	Since  time.Time
	Rows   int // At least this many rows are affected.
	Reason string
	// LocksNotShared is true if the cause is ErrLocksNotShared.
	LocksNotShared bool
}

// Notice is something that the intake has dealt with, and that an operator should know.
type Notice struct {
	Kind NoticeKind
	At   time.Time
	Text string // It never quotes a payload.
}

// NoticeKind is what a notice is about.
type NoticeKind int

// The kinds of notices.
const (
	NoticeNewDataDir    NoticeKind = iota // The data directory is new or restored.
	NoticeReread                          // The source was replaced, or is read from its beginning.
	NoticeReusedKey                       // A key came again with other content.
	NoticeDuplicate                       // A key came again with the same content.
	NoticeLateRow                         // A row appeared below the cursor.
	NoticeUnparsedValue                   // A value was not understood.
	noticeInvalidRow                      // A row was held. This is only logged, because held rows have their own list.
)

// Status returns the intake's current status. It is safe for concurrent use.
func (in *Intake) Status() Status { return in.status.get() }

// StepStartedAt returns when Run began its current step, or nil between steps. It is safe for
// concurrent use.
func (in *Intake) StepStartedAt() *time.Time { return in.stepStartedAt.Load() }

// recordResult derives the intake's state from the error of a step, and publishes and logs it. It
// returns false only if the source has been busy for less than busyGracePeriod. That is not
// reported yet, and the caller may simply retry.
func (in *Intake) recordResult(ctx context.Context, err error) (wasReported bool) {
	wasInterrupted := err != nil && ctx.Err() != nil
	if wasInterrupted {
		return true // A shutdown is not worth a report, and the caller must not retry.
	}

	if !errors.Is(err, ErrBusy) {
		in.busySince = time.Time{}
	} else if in.busySince.IsZero() {
		in.busySince = time.Now()
	}
	isBrieflyBusy := !in.busySince.IsZero() && time.Since(in.busySince) < busyGracePeriod
	if isBrieflyBusy {
		in.lag.delayDueEvents() // The locked file may have rows that supersede a delayed event.
		return false
	}

	succeeded := err == nil
	isIdle := succeeded && in.importer.isCaughtUp()
	in.lag.endStep(isIdle, err)

	switch {
	case succeeded:
		in.setState(ctx, Following, nil)
	case in.isHarmlessAbsence(err):
		in.setState(ctx, Unused, nil)
	case errors.Is(err, errCopy):
		in.setState(ctx, Copy, nil)
	case errors.Is(err, ErrAbsent):
		in.setState(ctx, Waiting, err)
	default:
		in.setState(ctx, Failing, err)
	}
	return true
}

// setState publishes and logs the intake's state if it has changed. err is the reason for Waiting
// or Failing, and otherwise nil.
func (in *Intake) setState(ctx context.Context, state State, err error) {
	if s := in.Status(); s.State == state && s.Reason == errorText(err) {
		return
	}

	// A missing table is no outage if the application is just about to create it.
	isExpected := state == Waiting && in.opts.Expected && !in.wasEverRead()
	if !isExpected {
		in.outage.Report(ctx, in.opts.Logger, err, "rows cannot be imported", "rows are imported again")
	} else if !in.Status().Expected {
		in.opts.Logger.Info("waiting for the application to create its outbox table")
	}

	in.status.setState(state, err, isExpected, in.wasEverRead())
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}
