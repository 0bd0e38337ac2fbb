package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"outlog/consumer"
	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/parked"
	"outlog/internal/source/intake"
	"outlog/outbox"
	"outlog/store"
)

// chunk is how many events one transaction changes, so that an action on a hundred thousand
// does not block the writer for long.
const chunk = 500

// bulk is an action on events, with one entry in the history.
type bulk struct {
	outcome string
	note    parked.Note
	// change acts on events of one consumer, and returns how many it changed.
	change func(*store.Tx, parked.Queue, parked.Note, []selected) (int, error)
	// awaitsRunning repeats the change for events whose retry is running, for up to awaitAttempt.
	awaitsRunning bool
}

// awaitAttempt is how long a discard waits for running attempts to end. While a target is
// probed, one of its events is running at almost any time.
const awaitAttempt, awaitStep = 3 * time.Second, 30 * time.Millisecond

// run changes events, which are sorted by consumer, and returns how many it changed, also
// after an error.
func (b bulk) run(ctx context.Context, db *store.DB, events []selected) (done int, err error) {
	if len(events) == 0 {
		return 0, nil
	}
	defer platform.AskOwner(db.Path())()
	var whole parked.Queue // of the history entry: it names the consumer if there is only one
	if events[0].consumer == events[len(events)-1].consumer {
		whole.Consumer = events[0].consumer
	}
	several := slices.ContainsFunc(events, func(e selected) bool { return e.eventID != events[0].eventID || e.position != events[0].position })
	var running []selected
	for rounds := awaitAttempt / awaitStep; len(events) > 0 || len(running) > 0; {
		if len(events) == 0 {
			if rounds--; rounds < 0 || !retry.Pause(ctx, awaitStep) {
				break
			}
			events, running = running, nil
		}
		part := events[:min(chunk, len(events))]
		if other := slices.IndexFunc(part, func(e selected) bool { return e.consumer != part[0].consumer }); other > 0 {
			part = part[:other]
		}
		events = events[len(part):]
		var n int
		var note parked.Note
		var busy []selected
		if err := db.Update(ctx, func(tx *store.Tx) error {
			q, err := parked.Of(ctx, tx, part[0].consumer)
			if note = b.note; err == nil && several && done == 0 {
				note.PartOf, err = whole.NoteAction(ctx, tx, b.outcome, note.Reason, 0)
			}
			if err == nil {
				n, err = b.change(tx, q, note, part)
			}
			if err == nil && b.awaitsRunning && n < len(part) {
				busy, err = stillRunning(ctx, tx, part)
			}
			if err != nil {
				return fmt.Errorf("at %s: %w", q.Consumer, err)
			}
			return parked.CountAction(ctx, tx, note.PartOf, int64(done+n))
		}); err != nil {
			return done, err
		}
		b.note, done, running = note, done+n, append(running, busy...)
	}
	return done, nil
}

// stillRunning returns those of one consumer's events whose retry is running.
func stillRunning(ctx context.Context, q store.Querier, events []selected) ([]selected, error) {
	running, err := delivery.Failures{Consumer: events[0].consumer, Condition: delivery.IsRerunning}.Keys(ctx, q)
	return slices.DeleteFunc(slices.Clone(events), func(e selected) bool {
		return !slices.ContainsFunc(running, func(k delivery.Key) bool { return k.EventID == e.eventID })
	}), err
}

// idsOf returns the ids of the events that match.
func idsOf(events []selected, match func(selected) bool) (ids []string) {
	for _, e := range events {
		if match(e) {
			ids = append(ids, e.eventID)
		}
	}
	return ids
}

func isDead(e selected) bool { return e.dead }

// Redrive sends failed deliveries now. A dead one starts over with no attempt counted, and
// still waits for earlier parked events of its aggregate. One that waits for a retry keeps its
// count, and one that was postponed is sent too. An invalid row is read again. A consumer that
// backs off as a whole stops doing so.
// If the selector names both an event and a pull target, a worker's lease on it ends.
//
// It returns how many there were. A running consumer notices within consumer.Options.Poll.
// The reason may be "".
//
// Errors: ErrSelector, ErrNotFound, ErrNoReason for one that is too long,
// consumer.ErrUnknown, or the store's.
func Redrive(ctx context.Context, db *store.DB, s Selector, reason string) (int, error) {
	if s.States = cmp.Or(s.States, Dead|Retrying); s.States&Retrying != 0 {
		s.States |= postponed
	}
	return redrive(ctx, db, s, parked.Note{Reason: reason})
}

func redrive(ctx context.Context, db *store.DB, s Selector, note parked.Note) (int, error) {
	if len(note.Reason) > MaxReasonBytes {
		return 0, ErrNoReason
	}
	if n, err := endLease(ctx, db, s, note.Reason); err != nil || n > 0 {
		return n, err
	}
	found, err := s.read(ctx, db)
	if err != nil {
		return 0, fmt.Errorf("retry: %w", err)
	}
	b := bulk{outcome: "retried", note: note, change: func(tx *store.Tx, q parked.Queue, note parked.Note, part []selected) (n int, err error) {
		if ids := idsOf(part, func(e selected) bool { return !e.dead }); len(ids) > 0 {
			if n, err = q.Retry(ctx, tx, note, ids...); err != nil {
				return 0, err
			}
		}
		revived, err := q.Redrive(ctx, tx, note, idsOf(part, isDead)...)
		if err != nil {
			return 0, err
		}
		return n + revived, q.Nudge(ctx, tx)
	}}
	if slices.ContainsFunc(found.events, isDead) {
		b.outcome = "redriven"
	}
	n, err := b.run(ctx, db, found.events)
	if err == nil && len(found.rows) > 0 {
		var rows int64
		rows, err = intake.RedriveRows(ctx, db, found.rows, "")
		n += int(rows)
	}
	if err != nil {
		return n, fmt.Errorf("retry: %w", err)
	}
	return n, nil
}

// Correct redrives one dead letter with a corrected payload. The consumer gets that one
// from now on, also after a reset; the log, the stream and other consumers keep the
// event as it was appended. It reports false when the event is not dead there.
//
// consumer may be "" if the event is dead at one consumer only.
//
// Errors: ErrCorrect, outbox.ErrInvalidEvent for a payload that the event could not have
// been appended with, and those of Redrive.
func Correct(ctx context.Context, db *store.DB, eventID, consumer string, payload []byte, reason string) (bool, error) {
	if consumer == "" {
		names, err := DeadAt(ctx, db, eventID, "")
		if err != nil {
			return false, err
		}
		if len(names) > 1 {
			return false, fmt.Errorf("%w: the event is dead at %s; name one of them", ErrCorrect, strings.Join(names, ", "))
		}
		consumer = strings.Join(names, "")
	}
	if parked.IsRelay(consumer) {
		return false, fmt.Errorf("%w: the stream carries events as they were appended; append another event instead", ErrCorrect)
	}
	r, err := outbox.GetFrom(ctx, db.Reader(), eventID)
	if err == nil {
		err = r.CheckPayload(payload)
	}
	if err != nil {
		return false, fmt.Errorf("correct %s: %w", eventID, err)
	}
	n, err := redrive(ctx, db, Selector{EventID: eventID, Consumer: consumer, States: Dead}, parked.Note{Reason: reason, Payload: append([]byte{}, payload...)}) // nil would be none
	return n == 1, err
}

// DeadAt returns the consumers at which an event is dead, or at which events with a
// given error are. Pass one of the two and leave the other empty.
func DeadAt(ctx context.Context, db *store.DB, eventID, fingerprint string) ([]string, error) {
	return delivery.Failures{EventID: eventID, Fingerprint: fingerprint, Condition: parked.IsDead}.Consumers(ctx, db.Reader())
}

// MaxReasonBytes bounds the reason of an action.
const MaxReasonBytes = 1000

// Discard gives up failed deliveries and invalid rows: the consumer never gets the event, the
// reason stays in its history, and the next event of its aggregate continues. Resend or a
// reset brings an event back. It returns how many there were, each counted once.
//
// By default it selects dead events; All does not include invalid rows. An event that is named by its id is also taken while it
// waits for a retry, unless it is dead at another selected consumer: giving up there must not
// cost a delivery that may still succeed. If a retry is running, it waits up to 3 s for its end.
//
// Errors: ErrNoReason, ErrSelector, ErrNotFound, consumer.ErrUnknown, or the
// store's.
func Discard(ctx context.Context, db *store.DB, s Selector, reason string) (int, error) {
	if reason = strings.TrimSpace(reason); reason == "" || len(reason) > MaxReasonBytes {
		return 0, ErrNoReason
	}
	byDefault := s.States == 0
	if s.States = cmp.Or(s.States, Dead); s.States&Retrying != 0 {
		s.States |= Rerunning
	}
	found, err := s.read(ctx, db)
	if s.All { // a row that is given up cannot be brought back, so it must be asked for by name
		found.rows = nil
	}
	if err == nil && byDefault && s.EventID != "" && len(found.events) == 0 && len(found.rows) == 0 {
		s.States = Dead | Retrying | Rerunning
		found, err = s.read(ctx, db)
	}
	if err != nil {
		return 0, fmt.Errorf("discard: %w", err)
	}
	records, err := parked.HasRecords(ctx, db.Reader())
	states, err2 := Selector{EventID: s.EventID, States: s.States &^ Rerunning}.condition(ctx, db.Reader())
	if err := errors.Join(err, err2); err != nil {
		return 0, fmt.Errorf("discard: %w", err)
	}
	n, err := bulk{outcome: "discarded", note: parked.Note{Reason: reason}, awaitsRunning: records && s.States&Rerunning != 0, change: func(tx *store.Tx, q parked.Queue, note parked.Note, part []selected) (int, error) {
		return q.Discard(ctx, tx, states, note, idsOf(part, func(selected) bool { return true })...)
	}}.run(ctx, db, found.events)
	if err == nil && len(found.rows) > 0 {
		var rows int64
		rows, err = intake.DiscardRows(ctx, db, found.rows, reason)
		n += int(rows)
	}
	if err != nil {
		return n, fmt.Errorf("discard: %w", err)
	}
	return n, nil
}

// unknown is consumer.ErrUnknown for a name, in the words of the commands.
type unknown string

func (u unknown) Error() string {
	if name := string(u); parked.IsRelay(name) || name == "headquarters" {
		return "no such target or consumer: " + name + "; the stream and headquarters can only be used with `outlog deliveries`, retry and discard"
	}
	return "no such target or consumer: " + string(u) + "; `outlog targets` lists them"
}

func (unknown) Unwrap() error { return consumer.ErrUnknown }
