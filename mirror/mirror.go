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
	lastBatchFailed bool
	cursor          outbox.Place
	isCursorLoaded  bool
	hasRetriedGap   bool // The stream was read again for a gap, and nothing was imported since.

	outage retry.Outage
	status atomic.Pointer[Status]
}

// New returns a mirror that copies events from source into log. Open log with
// outbox.OpenMirror. New does no I/O.
func New(db *store.DB, log *outbox.Log, source Source, opts Options) (*Mirror, error) {
	if err := opts.Check(); err != nil {
		return nil, err
	}
	opts.Logger = cmp.Or(opts.Logger, slog.New(slog.DiscardHandler))

	m := &Mirror{db: db, log: log, source: source, opts: opts}
	m.status.Store(&Status{})
	return m, nil
}

// maxBatchSize limits the messages that are imported in one transaction.
const maxBatchSize = 512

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
		err := m.fetchAndImport(ctx)
		if ctx.Err() != nil {
			break
		}

		switch {
		case err == nil:
			// After a failed batch, a successful reconnect alone does not end the outage.
			if m.lastBatchFailed {
				continue
			}
			if duration, wasInOutage := m.outage.End(); wasInOutage {
				m.opts.Logger.Info("the mirror resumed", "seq", m.cursor.Seq, "held_up_for", duration)
			}
		case errors.Is(err, ErrGap) && !m.hasRetriedGap:
			m.hasRetriedGap = true
			m.opts.Logger.Warn("events are missing, looking for them on the stream", "error", err)
		case errors.Is(err, ErrGap), errors.Is(err, ErrDiverged):
			m.opts.Logger.Error("the mirror stops", "error", err)
			return err
		default:
			if m.outage.Fail(err) {
				m.opts.Logger.Warn("the mirror is blocked", "seq", m.cursor.Seq, "error", err)
			}
			retry.Sleep(ctx, m.outage.Delay(minRetryDelay, maxRetryDelay))
		}
	}
	return nil
}

// fetchAndImport waits for the next batch of messages, and imports it.
func (m *Mirror) fetchAndImport(ctx context.Context) error {
	if !m.isCursorLoaded {
		if err := m.loadCursor(ctx); err != nil {
			return err
		}
	}

	msgs, err := m.source.Fetch(ctx, m.cursor, maxBatchSize)
	if err != nil {
		m.source.Restart()
		return err
	}
	if len(msgs) == 0 {
		return nil
	}

	if err := m.importBatch(ctx, msgs); err != nil {
		m.lastBatchFailed = true
		m.source.Restart() // The messages that were not imported must be fetched again.
		return err
	}
	m.lastBatchFailed = false
	return nil
}

// loadCursor reads the stored cursor. For a new mirror with Options.Now, it sets the cursor to the
// stream's last message.
func (m *Mirror) loadCursor(ctx context.Context) (err error) {
	var hasCursor bool
	if m.cursor, hasCursor, err = m.log.Place(ctx); err != nil {
		return err
	}

	if m.opts.Now && !hasCursor {
		last, err := m.source.Last(ctx)
		if err != nil {
			return fmt.Errorf("read the stream's last message: %w", err)
		}
		if last.LogID != m.opts.Log {
			last = Message{Seq: last.Seq} // It has no event of the mirrored log.
		}

		err = m.db.Update(ctx, func(tx *store.Tx) error {
			return m.log.BeginBehind(ctx, tx, &last.Record, last.cursor())
		})
		if err != nil {
			return fmt.Errorf("begin after sequence %d: %w", last.Seq, err)
		}
		m.cursor = last.cursor()
	}

	m.isCursorLoaded = true
	m.status.Store(&Status{Seq: m.cursor.Seq})
	return nil
}

// batchResult is the state that the mirror will have once a batch is committed.
type batchResult struct {
	Status
	cursor  outbox.Place
	stopErr error // the *GapError or *DivergedError that has ended the batch early
}

// importBatch imports messages in one transaction. At a gap or a diverged message, it commits the
// earlier messages, and returns a *GapError or a *DivergedError.
func (m *Mirror) importBatch(ctx context.Context, msgs []Message) error {
	oldStatus := m.status.Load()
	var result batchResult
	err := m.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		result = batchResult{Status: *oldStatus, cursor: m.cursor}
		for i := range msgs {
			if err := m.handleMessage(ctx, tx, &msgs[i], &result); err != nil {
				return err
			}
			if result.stopErr != nil {
				break
			}
		}
		return m.log.Pass(ctx, tx, result.cursor)
	})
	if err != nil {
		return fmt.Errorf("import: %w", err)
	}

	if result.Imported > oldStatus.Imported {
		m.hasRetriedGap = false
	}
	m.cursor = result.cursor
	result.Seq = result.cursor.Seq
	m.status.Store(&result.Status)
	return result.stopErr
}

// handleMessage classifies a message, imports its event if that is new, and updates result. It
// returns only database errors. A gap or a divergence is reported in result.stopErr.
func (m *Mirror) handleMessage(ctx context.Context, tx *store.Tx, msg *Message, result *batchResult) error {
	record := &msg.Record
	known, err := m.log.Known(ctx, tx, record, msg.Prev)
	if err != nil {
		return err
	}

	class, reason := classify(m.opts.Log, known, msg)
	if msg.LogID == m.opts.Log {
		wasRestored, err := isFromRestoredLog(ctx, tx, result.cursor, msg)
		if err != nil {
			return err
		}
		if wasRestored {
			class = classDiverged
			reason = "it does not follow the message before it, so the mirrored log was restored from a backup"
		}
	}

	switch class {
	case classForeign:
		result.Foreign++
		return nil
	case classDiverged:
		result.stopErr = &DivergedError{
			Position: record.Position,
			EventID:  record.EventID,
			Seq:      msg.Seq,
			Reason:   reason,
		}
		return nil
	case classAfterGap:
		if m.opts.AcceptGap != record.Position {
			result.stopErr = &GapError{
				After:    known.Head,
				Before:   record.Position,
				Prev:     msg.Prev,
				AfterSeq: result.cursor.Seq,
				Seq:      msg.Seq,
			}
			return nil
		}
		m.opts.Logger.Warn("a gap is accepted", "after_seq", result.cursor.Seq, "before_seq", msg.Seq)
		if err := m.recordAcceptedGap(ctx, tx, known, msg); err != nil {
			return err
		}
	}

	result.cursor = msg.cursor()
	if class == classDuplicate {
		result.Seen++
		return nil
	}

	result.Imported++
	result.Position = max(result.Position, record.Position)
	if err := m.log.Import(ctx, tx, record, result.cursor); err != nil {
		return err
	}

	// Consumers may already have passed the position of a late event.
	if isLate := record.Position <= known.Head; isLate {
		result.Late++
		return consumerstate.RecordLateEvent(ctx, tx, record)
	}
	return nil
}

// isFromRestoredLog reports whether msg directly follows the cursor on the stream, but names an
// earlier event as its predecessor. That happens when a restored log takes over a stream.
func isFromRestoredLog(ctx context.Context, tx *store.Tx, cursor outbox.Place, msg *Message) (bool, error) {
	if msg.Seq != cursor.Seq+1 {
		return false, nil
	}

	const query = `SELECT 1 FROM outbox WHERE event_id = ? AND position > ?`
	return store.Found(tx.QueryRowContext(ctx, query, cursor.EventID, msg.Prev), new(int))
}

// recordAcceptedGap records the positions that are missing before msg, after an operator has
// accepted their loss. The record can be incomplete, because a message reveals only its direct
// predecessor.
func (m *Mirror) recordAcceptedGap(ctx context.Context, tx *store.Tx, known outbox.Known, msg *Message) error {
	// A predecessor below the mirror's head is a late event that is missing.
	if msg.Prev < known.Head {
		if err := m.log.LeaveOut(ctx, tx, msg.Prev-1, msg.Prev); err != nil {
			return err
		}
	}

	// Everything between the mirror's head and this message is missing too.
	if through := max(msg.Record.Position-1, msg.Prev); through > known.Head {
		return m.log.LeaveOut(ctx, tx, known.Head, through)
	}
	return nil
}
