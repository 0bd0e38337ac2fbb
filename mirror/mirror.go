package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/engine/consumerstate"
	"outlog/outbox"
	"outlog/store"
)

// Mirror keeps a local copy of another node's log, by reading that node's stream.
type Mirror struct {
	db     *store.DB
	log    *outbox.Log
	source Source
	opts   Options

	// Only the goroutine in Run uses these fields.
	refused bool
	place   outbox.Place
	begun   bool
	asked   bool // The stream was read again for a gap, and nothing was imported since.

	outage retry.Outage
	status atomic.Pointer[Status]
}

// New returns a mirror that copies events from source into log. Open log with
// outbox.OpenMirror. New does no I/O.
func New(db *store.DB, log *outbox.Log, source Source, o Options) (*Mirror, error) {
	if err := o.Check(); err != nil {
		return nil, err
	}
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))

	m := &Mirror{db: db, log: log, source: source, opts: o}
	m.status.Store(&Status{})
	return m, nil
}

// maxBatchSize limits the messages that are imported in one transaction.
const fetchMax = 512

// During an outage, the delay between attempts grows from minRetryDelay to maxRetryDelay.
const (
	minRetryDelay = 10 * time.Millisecond
	maxRetryDelay = time.Second
)

// Run imports the events of the stream until ctx ends, then returns nil. While the broker,
// the stream or the database is unavailable, it backs off and tries again. It returns a
// *GapError or a *DivergedError, which waiting cannot fix.
func (m *Mirror) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		err := m.step(ctx)
		if ctx.Err() != nil {
			break
		}

		switch {
		case err == nil:
			// After a failed batch, a successful reconnect alone does not end the outage.
			if m.refused {
				continue
			}
			if duration, wasInOutage := m.outage.End(); wasInOutage {
				m.opts.Logger.Info("the mirror resumed", "seq", m.place.Seq, "held_up_for", duration)
			}
		case errors.Is(err, ErrGap) && !m.asked:
			m.asked = true
			m.opts.Logger.Warn("events are missing, looking for them on the stream", "error", err)
		case errors.Is(err, ErrGap), errors.Is(err, ErrDiverged):
			m.opts.Logger.Error("the mirror stops", "error", err)
			return err
		default:
			if m.outage.Fail(err) {
				m.opts.Logger.Warn("the mirror is blocked", "seq", m.place.Seq, "error", err)
			}
			retry.Pause(ctx, m.outage.Delay(minRetryDelay, maxRetryDelay))
		}
	}
	return nil
}

// step fetches and imports the next messages.
func (m *Mirror) step(ctx context.Context) error {
	if !m.begun {
		if err := m.begin(ctx); err != nil {
			return err
		}
	}

	msgs, err := m.source.Fetch(ctx, m.place, fetchMax)
	if err != nil {
		m.source.Restart()
		return err
	}
	if len(msgs) == 0 {
		return nil
	}

	if err := m.batch(ctx, msgs); err != nil {
		m.refused = true
		m.source.Restart() // The messages that were not imported must be fetched again.
		return err
	}
	m.refused = false
	return nil
}

// loadCursor reads the stored cursor. For a new mirror with Options.Now, it sets the cursor to the
// stream's last message.
func (m *Mirror) begin(ctx context.Context) (err error) {
	var begun bool
	if m.place, begun, err = m.log.Place(ctx); err != nil {
		return err
	}

	if m.opts.Now && !begun {
		last, err := m.source.Last(ctx)
		if err != nil {
			return fmt.Errorf("read the stream's last message: %w", err)
		}
		if last.LogID != m.opts.Log {
			last = Message{Seq: last.Seq} // It has no event of the mirrored log.
		}

		err = m.db.Update(ctx, func(tx *store.Tx) error {
			return m.log.BeginBehind(ctx, tx, &last.Record, last.place())
		})
		if err != nil {
			return fmt.Errorf("begin after sequence %d: %w", last.Seq, err)
		}
		m.place = last.place()
	}

	m.begun = true
	m.status.Store(&Status{Seq: m.place.Seq})
	return nil
}

// batchResult is the state that the mirror will have once a batch is committed.
type batchResult struct {
	Status
	place outbox.Place
	stop  error // It is the *GapError or *DivergedError that has ended the batch early.
}

// importBatch imports messages in one transaction. At a gap or a diverged message, it commits the
// earlier messages, and returns a *GapError or a *DivergedError.
func (m *Mirror) batch(ctx context.Context, msgs []Message) error {
	before := m.status.Load()
	var d batchResult
	err := m.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		d = batchResult{Status: *before, place: m.place}
		for i := range msgs {
			if err := m.handleMessage(ctx, tx, &msgs[i], &d); err != nil {
				return err
			}
			if d.stop != nil {
				break
			}
		}
		return m.log.Pass(ctx, tx, d.place)
	})
	if err != nil {
		return fmt.Errorf("import: %w", err)
	}

	if d.Imported > before.Imported {
		m.asked = false
	}
	m.place = d.place
	d.Seq = d.place.Seq
	m.status.Store(&d.Status)
	return d.stop
}

// handleMessage classifies a message, imports its event if that is new, and updates result. It
// returns only database errors. A gap or a divergence is reported in result.stopErr.
func (m *Mirror) handleMessage(ctx context.Context, tx *store.Tx, msg *Message, d *batchResult) error {
	r := &msg.Record
	k, err := m.log.Known(ctx, tx, r, msg.Prev)
	if err != nil {
		return err
	}

	v, why := decide(m.opts.Log, k, msg)
	if msg.LogID == m.opts.Log {
		restored, err := continuesOlderState(ctx, tx, d.place, msg)
		if err != nil {
			return err
		}
		if restored {
			v = diverged
			why = "it does not follow the message before it, so the mirrored log was restored from a backup"
		}
	}

	switch v {
	case foreign:
		d.Foreign++
		return nil
	case diverged:
		d.stop = &DivergedError{
			Position: r.Position,
			EventID:  r.EventID,
			Seq:      msg.Seq,
			Reason:   why,
		}
		return nil
	case missing:
		if m.opts.AcceptGap != r.Position {
			d.stop = &GapError{
				After:    k.Head,
				Before:   r.Position,
				Prev:     msg.Prev,
				AfterSeq: d.place.Seq,
				Seq:      msg.Seq,
			}
			return nil
		}
		m.opts.Logger.Warn("a gap is accepted", "after_seq", d.place.Seq, "before_seq", msg.Seq)
		if err := m.leaveOut(ctx, tx, k, msg); err != nil {
			return err
		}
	}

	d.place = msg.place()
	if v == seen {
		d.Seen++
		return nil
	}

	d.Imported++
	d.Position = max(d.Position, r.Position)
	if err := m.log.Import(ctx, tx, r, d.place); err != nil {
		return err
	}

	// Consumers may already have passed the position of a late event.
	if isLate := r.Position <= k.Head; isLate {
		d.Late++
		return consumerstate.Late(ctx, tx, r)
	}
	return nil
}

// isFromRestoredLog reports whether msg directly follows the cursor on the stream, but names an
// earlier event as its predecessor. That happens when a restored log takes over a stream.
func continuesOlderState(ctx context.Context, tx *store.Tx, last outbox.Place, msg *Message) (bool, error) {
	if msg.Seq != last.Seq+1 {
		return false, nil
	}

	const query = `SELECT 1 FROM outbox WHERE event_id = ? AND position > ?`
	return store.Found(tx.QueryRowContext(ctx, query, last.EventID, msg.Prev), new(int))
}

// recordAcceptedGap records the positions that are missing before msg, after an operator has accepted
// their loss. The record can be incomplete, because a message reveals only its direct predecessor.
func (m *Mirror) leaveOut(ctx context.Context, tx *store.Tx, k outbox.Known, msg *Message) error {
	// A predecessor below the mirror's head is a late event that is missing.
	if msg.Prev < k.Head {
		if err := m.log.LeaveOut(ctx, tx, msg.Prev-1, msg.Prev); err != nil {
			return err
		}
	}

	// Everything between the mirror's head and this message is missing too.
	if through := max(msg.Record.Position-1, msg.Prev); through > k.Head {
		return m.log.LeaveOut(ctx, tx, k.Head, through)
	}
	return nil
}
