package dispatch

import (
	"context"
	"time"

	"outlog/internal/base/private"
	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
)

// A probe normally costs two checkpoints: one claims its row, and one stores its failure. Once the calls
// have failed in the same way for longOutage, probes are repeats instead. A repeat reads the next due row
// without claiming it. If it fails in that way again, only the journal hears of it; any other result is
// stored as usual. Nothing is claimed during a repeat, because its row is still due.

// streak is the calls in a row that have failed in the same way while the consumer probes.
type streak struct {
	way   Result // only what tells failures apart
	since time.Time
}

// noteStreak continues or ends the streak with a failure that the pace has judged, and reports whether it continues.
func (p *FlowControl) noteStreak(now time.Time, f *Failure) bool {
	s := &p.probes.streak
	aboutReceiver := f.breakerTripped && !f.eventAtFault && !f.CountsAsAttempt() && !f.ConnectionLost
	if !aboutReceiver || f.After > 0 || p.limit.isProven() {
		*s = streak{}
		return false
	}
	way := Result{Verdict: f.Verdict, Code: f.Code, Status: retry.Fingerprint(f.Code, retry.FirstLine(f.Status))}
	same := !s.since.IsZero() && way.Verdict == s.way.Verdict && way.Status == s.way.Status
	if !same {
		*s = streak{way, now}
	}
	return same
}

// wantsRepeats reports whether the next probe should be a repeat. Untried events go first, in case only the
// others are at fault, unless no call gets through to the one receiver.
func (w *scheduler) wantsRepeats(now Now) bool {
	s := w.pace.probes.streak
	lasts := !s.since.IsZero() && now.Monotonic.Sub(s.since) >= longOutage
	needsRows := w.rowFirst || w.Capacity != nil
	untried := w.ready[freshLines].Len() > 0
	return lasts && !needsRows && w.rowsDue(now) && (!untried || w.isUnreachable())
}

// isUnreachable reports whether the failures of the streak cannot depend on the event.
func (w *scheduler) isUnreachable() bool {
	return w.Receiver != nil && w.pace.probes.streak.way.reachedNoReceiver()
}

// isReadOnlyProbeDue reports whether a repeat is due. It reads the rows, so they must be current.
func (w *scheduler) isReadOnlyProbeDue(now Now) bool {
	return w.wantsRepeats(now) && !w.isDirty() && w.linesToClaim(now, 1) > 0
}

// startReadOnlyProbe returns the call for a due event that was not claimed. It returns nil if the window has its
// aggregate, or if the event must be sent alone and cannot be yet.
func (w *scheduler) startReadOnlyProbe(now Now, e Event) *request {
	alone := w.alone[e.EventID]
	if w.lines[e.Aggregate()] != nil || (alone && w.flying.Len() > 0) {
		return nil
	}
	w.exclusive = alone
	c := &request{slow: true, repeat: true}
	w.unclaimed = w.addClaimed([]Event{e})
	w.join(c, w.unclaimed)
	w.charge(now.Monotonic, c)
	w.pace.RecordProbe(now.Monotonic, true)
	return w.start(now, c)
}

// repeat starts a repeat if one is due at now. If the next row needs anything but a call, it leaves the probe to a checkpoint.
func (d *Dispatcher) repeat(ctx context.Context, now Now) error {
	var due, unreachable bool
	var epoch int
	d.locked(func() {
		due = d.w.isReadOnlyProbeDue(now)
		unreachable = d.w.isUnreachable()
		epoch = d.w.epoch
	})
	if !due {
		return nil
	}
	it, err := d.nextToRepeat(ctx, now.Wall, unreachable)
	if err != nil {
		return err
	}
	if it == nil {
		return nil
	}
	d.locked(func() {
		if d.w.epoch != epoch || !d.w.isReadOnlyProbeDue(now) {
			return
		}
		if c := d.w.startReadOnlyProbe(d.now(), eventOf(it)); c != nil {
			d.uncalled.Add(1)
			go d.run(c)
		}
	})
	return nil
}

// nextToRepeat returns the row after the one that was repeated last, with its payload, or nil.
func (d *Dispatcher) nextToRepeat(ctx context.Context, now time.Time, unreachable bool) (*parked.Item, error) {
	q, rd := d.o.Queue, private.Reader(d.o.DB)
	if !unreachable {
		untried, err := q.HasUntried(ctx, rd, now)
		if err != nil {
			return nil, err
		}
		if untried {
			return nil, nil
		}
	}
	it, err := q.NextFailed(ctx, rd, now, d.repeated)
	if err != nil {
		return nil, err
	}
	if it == nil {
		return nil, nil
	}
	d.repeated = it.Position
	if it.Missing || !d.mayWant(&it.Record) || d.successions.BelongsToPredecessor(&it.Record) {
		return nil, nil
	}
	return it, q.Load(ctx, rd, &it.Record)
}
