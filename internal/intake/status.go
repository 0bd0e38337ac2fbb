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
	Starting  State = "starting"  // has not read the source yet
	Following State = "following" // takes rows as they appear
	Waiting   State = "waiting"   // the source is not there yet
	Failing   State = "failing"   // the source cannot be read, or the log not written
)

// Status is the state of an intake.
type Status struct {
	Source string    `json:"source"`
	State  State     `json:"state"`
	Since  time.Time `json:"since"`            // of the state
	Reason string    `json:"reason,omitempty"` // for Waiting and Failing: why, and what to do
	Number int64     `json:"number"`           // of the last row taken
	Last   int64     `json:"last"`             // highest number in the source when it was last read

	Taken   int64 `json:"taken"`   // rows that became events since the start
	Known   int64 `json:"known"`   // rows that had come in before
	Held    int64 `json:"held"`    // rows that are dead, or wait for such a row, now; of all sources
	Dead    int64 `json:"dead"`    // how many of them are dead
	Removed int64 `json:"removed"` // rows deleted from the source since the start

	Again   string    `json:"again,omitempty"`   // why the source was last read again from its beginning
	AgainAt time.Time `json:"again_at,omitzero"` // when
}

// Status returns what the intake does. Safe from any goroutine.
func (in *Intake) Status() Status { return *in.status.Load() }

// update changes the status. Only the goroutine in Run calls it.
func (in *Intake) update(change func(*Status)) {
	s := in.Status()
	change(&s)
	in.status.Store(&s)
}

// tell records how a step ended.
func (in *Intake) tell(ctx context.Context, err error) {
	if err != nil && ctx.Err() != nil {
		return
	}
	state, reason := Following, ""
	if err != nil {
		state, reason = Failing, err.Error()
		if errors.Is(err, ErrAbsent) {
			state = Waiting
		}
	}
	if s := in.Status(); s.State == state && s.Reason == reason {
		return
	}
	in.outage.Tell(ctx, in.opts.Logger, err, "the source cannot be taken in", "the source is taken in")
	in.update(func(s *Status) {
		if s.State != state {
			s.State, s.Since = state, time.Now()
		}
		s.Reason = reason
	})
}
