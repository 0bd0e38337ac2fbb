package dispatch

import (
	"context"

	"outlog/internal/base/damage"
	"outlog/outbox"
)

// An event that does not match its checksum is never sent. A read of the log restores it if it can, but a claim
// cannot, because it is inside a transaction. So each call has a last try.

// mayWant reports whether the settings include an event. The type of a changed event cannot be trusted.
func (d *Dispatcher) mayWant(r *outbox.Record) bool {
	if r.RawHeaders == damage.Changed {
		return true
	}
	return d.takes(r.Type) && (d.o.HasRoute == nil || d.o.HasRoute(r))
}

// restore replaces the changed events of a call. If the call must not be made, it returns its result.
func (d *Dispatcher) restore(ctx context.Context, events []Event) *Result {
	for i := range events {
		e := &events[i]
		if e.RawHeaders != damage.Changed {
			continue
		}
		read, err := d.o.Log.Read(ctx, e.Position-1, outbox.Page{Through: e.Position})
		if err != nil {
			return &Result{Verdict: DatabaseError, Status: err.Error()}
		}
		if len(read) == 0 || read[0].RawHeaders == damage.Changed {
			return &Result{Verdict: Dead, Status: damage.ErrChanged.Error()}
		}
		delayed, err := d.isDelayed(ctx, &read[0])
		if err != nil {
			return &Result{Verdict: DatabaseError, Status: err.Error()}
		}
		if delayed { // the next claim sees its time
			return &Result{Verdict: Requeued, Status: outbox.WaitsForTime}
		}
		corrected := e.Payload
		e.Record = read[0]
		if corrected != nil {
			e.Payload = corrected
		}
	}
	return nil
}
