package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/source/intake"
	"outlog/outbox"
	"outlog/store"
)

// MaxReasonBytes limits the reason that an operator gives for an action.
const MaxReasonBytes = 1000

// awaitAttempt is how long a discard waits for retries that are claimed. While a target is probed, one
// of its events is in flight at almost any time.
const awaitAttempt, awaitStep = 3 * time.Second, 30 * time.Millisecond

// Discarded is the result of Discard.
type Discarded struct {
	// Count is the number of deliveries and rows that were discarded.
	Count int `json:"discarded"`

	// InFlight lists the selected deliveries that were not discarded, because their attempt did not
	// end in time.
	InFlight []Attempted `json:"in_flight,omitempty"`
}

// InFlightText says which deliveries were in flight, and what to do about them.
func (d Discarded) InFlightText() string {
	const most = 10
	var names []string
	for _, e := range d.InFlight[:min(len(d.InFlight), most)] {
		names = append(names, e.EventID+" at "+e.Target)
	}
	if more := len(d.InFlight) - most; more > 0 {
		names = append(names, fmt.Sprint(more, " more"))
	}

	return fmt.Sprintf("%s in flight and not given up: %s. Pause the target, and try again when its attempts have ended.",
		human.Count(int64(len(d.InFlight)), "event was", "events were"), strings.Join(names, ", "))
}

// Attempted is an event that is being sent to a target.
type Attempted struct {
	Target  string `json:"target"`
	EventID string `json:"event_id"`
}

// Discard gives up failed deliveries and invalid rows: the consumer never gets the event, the
// reason stays in its history, and the next event of its aggregate continues. Resend or a
// reset brings an event back.
//
// By default it selects dead events. If EventID names an event that is not dead at any selected
// consumer, it selects the event's retrying and delayed deliveries instead. It does not select
// both, so that giving up a dead delivery never loses another delivery that may still succeed.
// All, and an Aggregate without a Consumer, do not select invalid rows.
//
// It waits up to 3 s for retries that are in flight.
//
// Errors: ErrNoReason, ErrSelector, ErrNotFound, consumer.ErrUnknown, or the store's.
func Discard(ctx context.Context, db *store.DB, s Selector, reason string) (d Discarded, err error) {
	reason = strings.TrimSpace(reason)
	if reason == "" || len(reason) > MaxReasonBytes {
		return d, ErrNoReason
	}

	s, found, err := selectForDiscard(ctx, db, s)
	if err == nil {
		d, err = discardEvents(ctx, db, s, found.events, reason)
	}
	if err != nil {
		return d, fmt.Errorf("discard: %w", err)
	}
	if len(found.rows) > 0 {
		var rows int64
		rows, err = intake.DiscardRows(ctx, db, found.rows, reason)
		d.Count += int(rows)
	}
	if err != nil {
		return d, fmt.Errorf("discard: %w", err)
	}
	return d, nil
}

// selectForDiscard applies the selection rules that Discard describes. It returns the selector
// with its effective states, and the deliveries and rows that it matches.
func selectForDiscard(ctx context.Context, db *store.DB, s Selector) (Selector, selection, error) {
	byID := s.States == 0 && s.EventID != ""
	s.States = cmp.Or(s.States, Dead)
	if s.States&Retrying != 0 {
		s.States |= Rerunning
	}

	// A failing tenant only gets probes, so most of its events are never tried. After the tenant's
	// removal, those events are discarded together with the failing ones.
	left, err := s.namesRemovedTenant(ctx, db)
	if err != nil {
		return s, selection{}, err
	}
	if left && s.States&Retrying != 0 { // a failing tenant gets only probes, so most of its events are never tried
		s.States |= untried
	}

	if s, err = s.forAction(ctx, db); err != nil {
		return s, selection{}, err
	}
	found, err := s.read(ctx, db)
	wholeAggregate := s.Aggregate != nil && s.Consumer == ""
	if s.All || wholeAggregate { // a row that is given up cannot be brought back, so it must be asked for by name
		found.rows = nil
	}
	if err != nil && !errors.Is(err, ErrNotFound) {
		return s, found, err
	}
	if byID && len(found.events)+len(found.rows) == 0 {
		s.States = Dead | Retrying
		return selectForDiscard(ctx, db, s)
	}
	return s, found, err
}

// discardEvents discards the events that are still in a selected state. An event that the
// dispatcher has claimed cannot be discarded. So discardEvents asks the dispatcher to release
// such events, and tries them again until inFlightTimeout has passed.
func discardEvents(
	ctx context.Context, db *store.DB, s Selector, events []selected, reason string,
) (d Discarded, err error) {
	var claimed []selected
	b := bulk{outcome: "discarded", note: parked.HistoryEntry{Reason: reason}}
	b.change = func(tx *store.Tx, q parked.Queue, note parked.HistoryEntry, part []selected) (int, error) {
		runs, err := isRunning(ctx, db, tx, q.Consumer)
		if err != nil {
			return 0, err
		}
		condition := s.condition()
		if runs {
			condition += ` AND state <> '` + string(parked.Running) + `'`
		}
		failed, err := q.Discard(ctx, tx, condition, note, idsOf(part, hasFailed)...)
		if err != nil {
			return 0, err
		}
		delayed, err := changeDelayed(ctx, tx, part, func(r *outbox.Record) (bool, error) { return true, q.Cancel(ctx, tx, note, r) })
		if err != nil {
			return failed + delayed, err
		}
		if s.States&Rerunning != 0 && failed+delayed < len(part) {
			var busy []selected
			busy, err = askBack(ctx, tx, q, part)
			claimed = append(claimed, busy...)
		}
		return failed + delayed, err
	}
	for end := time.Now().Add(awaitAttempt); ; {
		if d.Count, err = b.run(ctx, db, events); err != nil {
			return d, err
		}
		events, claimed = slices.Compact(claimed), nil // a transaction may have run twice
		if len(events) == 0 || time.Now().After(end) || !retry.Sleep(ctx, awaitStep) {
			break
		}
	}
	for _, e := range events {
		d.InFlight = append(d.InFlight, Attempted{Target: e.consumer, EventID: e.eventID})
	}
	return d, nil
}

// requestRelease asks the dispatcher to release the given events that it has claimed for a
// retry, and returns those events. The dispatcher keeps an event whose request is in flight.
func askBack(ctx context.Context, tx *store.Tx, q parked.Queue, events []selected) ([]selected, error) {
	running, err := delivery.FailureSelector{Consumer: q.Consumer, Condition: delivery.IsRerunningSQL}.Keys(ctx, tx)
	if err != nil {
		return nil, err
	}

	claimed := slices.DeleteFunc(slices.Clone(events), func(e selected) bool {
		return !slices.ContainsFunc(running, func(k delivery.Key) bool { return k.EventID == e.eventID })
	})
	return claimed, q.RequestRelease(ctx, tx, awaitAttempt, idsOf(claimed, hasFailed)...)
}
