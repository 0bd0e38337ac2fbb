package admin

import (
	"context"
	"errors"

	"outlog/internal/engine/parked"
	"outlog/internal/engine/stored"
	"outlog/internal/upkeep/delivery"
	"outlog/outbox"
	"outlog/store"
)

// An event that waits for the time in its not_before header has not failed, so only its id selects it.

// delayed returns the places at which the selected event waits for its time.
func (s Selector) delayed(ctx context.Context, db *store.DB) (found []selected, err error) {
	if s.EventID == "" || s.States&Retrying == 0 {
		return nil, nil
	}
	q := db.Reader()
	r, err := outbox.GetFrom(ctx, q, s.EventID)
	if errors.Is(err, outbox.ErrNotFound) {
		return nil, nil
	}
	if err != nil || r.Wait(db.Now()) <= 0 {
		return nil, err
	}
	names := []string{s.Consumer}
	if s.Consumer == "" {
		if names, err = stored.Names(ctx, q); err != nil {
			return nil, err
		}
		names = append(names, parked.Relay, parked.Upstream)
	}
	for _, name := range names {
		untried, err := delivery.IsUntried(ctx, q, name, r.Position)
		if err != nil {
			return nil, err
		}
		if untried && s.Shown.hasEvent(name, r.Position) {
			found = append(found, selected{consumer: name, eventID: r.EventID, position: r.Position, delayed: &r})
		}
	}
	return found, nil
}

// stillDelayed returns the delayed event among one consumer's selected ones if it still waits, or nil.
func stillDelayed(ctx context.Context, tx *store.Tx, part []selected) (*outbox.Record, error) {
	for _, e := range part {
		if e.delayed == nil || e.delayed.Wait(tx.Now()) <= 0 {
			continue
		}
		if untried, err := delivery.IsUntried(ctx, tx, e.consumer, e.position); err != nil || untried {
			return e.delayed, err
		}
	}
	return nil, nil
}

// hurryDelayed sends the delayed event among one consumer's selected ones now, and returns 1 if there is one.
func hurryDelayed(ctx context.Context, tx *store.Tx, q parked.Queue, note parked.Note, part []selected) (int, error) {
	r, err := stillDelayed(ctx, tx, part)
	if err != nil || r == nil {
		return 0, err
	}
	if hurried, err := q.Hurry(ctx, tx, note, r); err != nil || !hurried {
		return 0, err
	}
	return 1, nil
}

// cancelDelayed gives up the delayed event among one consumer's selected ones, and returns 1 if there is one.
func cancelDelayed(ctx context.Context, tx *store.Tx, q parked.Queue, note parked.Note, part []selected) (int, error) {
	r, err := stillDelayed(ctx, tx, part)
	if err != nil || r == nil {
		return 0, err
	}
	return 1, q.Cancel(ctx, tx, note, r)
}
