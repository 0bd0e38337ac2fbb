package admin

import (
	"context"
	"errors"
	"fmt"
	"math"

	"outlog/consumer"
	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/delivery"
	"outlog/store"
)

// ResetResult describes a completed reset.
type ResetResult struct {
	Consumer   string `json:"consumer"`
	From       int64  `json:"from"`       // the cursor before
	To         int64  `json:"to"`         // and after
	Generation int64  `json:"generation"` // of the consumer now
	Skipped    int64  `json:"skipped"`    // events that were waiting or failing, and are left out now
	// Reached is the highest position that the consumer had worked on, which may be after From.
	Reached int64 `json:"-"`
}

// PendingReset is a reset that was asked for.
type PendingReset struct {
	ID      int64 // of the request
	db      *store.DB
	name    string
	from    int64
	reached int64
	leftOut int64 // events that it had skipped before
}

// RequestReset asks the program that handles a consumer to reset it. A running
// program does so within consumer.Options.Poll, any other at its next start.
//
// Errors: consumer.ErrUnknown, or the store's.
func RequestReset(ctx context.Context, db *store.DB, name string, q consumer.ResetRequest) (*PendingReset, error) {
	return RequestResetAsOf(ctx, db, name, q, math.MaxInt64)
}

// RequestResetAsOf is RequestReset for a request that was made when the log ended at head, such as
// one whose effect was previewed.
func RequestResetAsOf(ctx context.Context, db *store.DB, name string, q consumer.ResetRequest, head int64) (*PendingReset, error) {
	defer platform.RequestInterrupt(db.Path())()
	leftOut, err := delivery.CountInSkippedRanges(ctx, private.Reader(db), name)
	if err != nil {
		return nil, fmt.Errorf("request reset: %w", err)
	}
	p := &PendingReset{db: db, name: name, leftOut: leftOut}
	_, err = store.Found(private.Reader(db).QueryRowContext(ctx, `SELECT position, max(position, ahead_through) FROM outlog_consumers WHERE name = ?`, name), &p.from, &p.reached)
	if err != nil {
		return nil, fmt.Errorf("request reset: %w", err)
	}
	err = db.Update(ctx, func(tx *store.Tx) (err error) {
		if err := CheckKnown(ctx, tx, name); err != nil {
			return err
		}
		if p.ID, err = consumer.RequestReset(ctx, tx, name, q, tx.Now()); err != nil {
			return err
		}
		if _, err := tx.ExecContext(ctx, `UPDATE outlog_requests SET argument = json_set(argument, '$.head', min(argument ->> 'head', ?)) WHERE id = ?`, head, p.ID); err != nil {
			return err
		}
		if user := parked.Actor(ctx); user != "" { // the history gets the argument when the reset is done
			_, err = tx.ExecContext(ctx, `UPDATE outlog_requests SET argument = json_set(argument, '$.user', ?) WHERE id = ?`, user, p.ID)
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("request reset: %w", err)
	}
	return p, nil
}

// Wait returns when the reset is done or refused. When ctx ends first the
// request is withdrawn, so that it takes no effect later.
//
// Errors: *consumer.RefusedError with the reason, ctx's (nothing was changed),
// or the store's.
func (p *PendingReset) Wait(ctx context.Context) (ResetResult, error) {
	err := consumer.AwaitReset(ctx, private.Reader(p.db).DB, p.ID)
	late := context.WithoutCancel(ctx) // the request must not stay pending
	if _, refused := errors.AsType[*consumer.RefusedError](err); err != nil && !refused {
		if err = p.withdraw(late, err); err == nil {
			err = consumer.AwaitReset(late, private.Reader(p.db).DB, p.ID)
		}
	}
	r := ResetResult{Consumer: p.name, From: p.from, Reached: p.reached}
	if err == nil {
		err = private.Reader(p.db).QueryRowContext(late, `SELECT q.argument ->> 'position', c.generation FROM outlog_requests q JOIN outlog_consumers c ON c.name = q.consumer WHERE q.id = ?`, p.ID).
			Scan(&r.To, &r.Generation)
	}
	if err == nil {
		r.Skipped, err = delivery.CountInSkippedRanges(late, private.Reader(p.db), p.name)
		r.Skipped = max(r.Skipped-p.leftOut, 0)
	}
	if err != nil {
		return ResetResult{}, fmt.Errorf("reset %s: %w", p.name, err)
	}
	return r, nil
}

// withdraw takes the request back and returns why, or nil when it was too late.
func (p *PendingReset) withdraw(ctx context.Context, why error) error {
	var ok bool
	err := p.db.Update(ctx, func(tx *store.Tx) (err error) {
		ok, err = consumerstate.WithdrawReset(ctx, tx, p.ID, tx.Now())
		return err
	})
	if err == nil && !ok {
		return nil
	}
	return errors.Join(why, err)
}

// Reset is RequestReset and Wait.
func Reset(ctx context.Context, db *store.DB, name string, q consumer.ResetRequest) (ResetResult, error) {
	p, err := RequestReset(ctx, db, name, q)
	if err != nil {
		return ResetResult{}, err
	}
	return p.Wait(ctx)
}
