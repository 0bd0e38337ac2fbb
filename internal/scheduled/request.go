package scheduled

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"outlog/internal/engine/delivery"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// A run by hand is a request in the schedule's row, because a command cannot append for a running program. The
// schedule's next step turns it into a run like any other.

// ErrUnknown is returned for a name that is not one of the program's schedules.
var ErrUnknown = errors.New("the program has no such schedule")

// RequestRun stores an operator's request that a schedule is due now, and adds it to the history. Requests that wait
// together become one run.
func RequestRun(ctx context.Context, db *store.Engine, name, reason string) error {
	return db.Update(ctx, func(tx *store.Tx) error {
		if err := storeRequest(ctx, tx, name); err != nil {
			return err
		}

		text := strings.TrimSuffix("schedule "+name+": asked for a run: "+reason, ": ")
		_, err := parked.Queue{}.RecordAction(ctx, tx, parked.Action{Verb: parked.VerbRunNow, Reason: text})
		return err
	})
}

func storeRequest(ctx context.Context, tx *store.Tx, name string) error {
	schedules, err := delivery.Schedules(ctx, tx)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(schedules, func(s delivery.Schedule) bool { return s.Name == name }) {
		return ErrUnknown
	}

	_, err = tx.ExecContext(ctx, `UPDATE outlog_schedules SET requested_at = ? WHERE name = ?`, tx.Now().UnixMicro(), name)
	return err
}

// RunNow requests a run, and appends it unless it has to wait.
func (s *Set) RunNow(ctx context.Context, name string) error {
	requested := s.find(name)
	if requested == nil && s.isDropped {
		return fmt.Errorf("%w; in outlogtest, schedules run only inside synctest, or with Options.Now", ErrUnknown)
	}
	if requested == nil {
		return ErrUnknown
	}
	isRequested := func(src *source) bool { return src == requested }

	// A schedule that is new, or has returned, gets its row from its first step.
	if !requested.result.Load().isConfigured {
		s.step(ctx, isRequested)
	}
	err := RequestRun(ctx, s.host.DB, name, "" /* reason */)
	if errors.Is(err, ErrUnknown) {
		return errors.Join(errors.New("the schedule cannot run"), requested.result.Load().err)
	}
	if err != nil {
		return err
	}

	s.step(ctx, isRequested)
	return nil
}

func hasRequest(ctx context.Context, q store.Querier, name string) (bool, error) {
	const query = `SELECT 1 FROM outlog_schedules WHERE name = ? AND requested_at IS NOT NULL`
	return store.Found(q.QueryRowContext(ctx, query, name), new(int))
}

// timeOfRequest returns the time of the requested run. It follows from what is stored, so that a restore repeats
// the run with the same id.
func (s *source) timeOfRequest(stored state, now time.Time) time.Time {
	at := time.UnixMicro(min(stored.requestedAt.UnixMicro(), now.UnixMicro())) // The clock may have been set back.

	// Only the latest time counts, if the request has had to wait.
	if due, hasPassed := s.next.latest(at, now); hasPassed && due.After(at) {
		at = due
	}

	// An id holds milliseconds, so a time in the first one of a second has the id of a regular run.
	hasRegularID := at.Nanosecond() < int(time.Millisecond)
	if hasRegularID && slices.Contains(stored.recentTimes, at.Unix()) {
		at = nextTimeByHand(at)
	}
	return at.In(zoneOf(s.opts))
}

// nextTimeByHand returns the time to try if another run has this one, and so its id. A whole second could be a
// later time of the schedule.
func nextTimeByHand(used time.Time) time.Time { return used.Add(time.Millisecond) }
