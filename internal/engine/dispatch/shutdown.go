package dispatch

import (
	"errors"
	"fmt"
	"strings"
)

// ErrAbandoned is wrapped by the result of AbandonedError. Unlike a handler in a transaction, an abandoned
// request holds no lock on the database.
var ErrAbandoned = errors.New("its call ignores its context and is left behind")

// cancelInFlight is called each time that Options.DrainTimeout expires. The first time, it cancels the
// requests in flight, and asks the loop to wait for them. The second time, it abandons them.
func (d *Dispatcher) cancelInFlight() (keepWaiting bool) {
	var events []string
	var usesAttempt bool
	d.shared.with(func(s *scheduler) {
		usesAttempt = s.settings.CountsBegunRuns
		for req := range s.inFlight.all {
			events = append(events, req.entries[0].Type+" "+req.entries[0].EventID)
		}
	})

	wasCancelled := d.requestCtx.Err() != nil
	d.cancelRequests()
	if len(events) == 0 {
		return false
	}

	if wasCancelled {
		d.abandoned = events
		d.opts.Logger.Error("a handler ignores its context and is left behind", "events", events)
		return false
	}
	if usesAttempt {
		d.opts.Logger.Warn("the job did not end within drain_timeout; it is stopped, and has used an attempt", "events", events)
		return true
	}
	d.opts.Logger.Warn("deliveries did not end in time; they are cut off and repeated at the next start", "events", events)
	return true
}

// AbandonedError returns an error if Run has returned while requests were in flight. Call it after Run.
func (d *Dispatcher) AbandonedError() error {
	if len(d.abandoned) == 0 {
		return nil
	}
	return fmt.Errorf("%s: %w", strings.Join(d.abandoned, ", "), ErrAbandoned)
}

// close frees the scheduler's memory, and closes the ack log. It deletes that file if all results are stored.
func (d *Dispatcher) close(storedAll bool) {
	d.shared.with(func(s *scheduler) {
		s.reset(0 /* cursor */)
		if storedAll && d.row.Exists() {
			_ = d.shared.ackLog.remove() // If this fails, Recover tries again at the next start.
		}
		d.shared.ackLog.close()
	})
}
