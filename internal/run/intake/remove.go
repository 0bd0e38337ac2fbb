package intake

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"outlog/internal/admin/intakestate"
	"outlog/internal/base/damage"
	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/engine/delivery"
	"outlog/store"
)

// A row is deleted only when its event was offered (offered.go) and is finished: every target, the
// stream and headquarters have delivered or discarded it, and that fact is on disk. Until then, the
// event can be imported again from the application's file.

// Each removal is a write to another program's file. So a pass starts once a second at most,
// and less often while it finds few rows, or while other programs are in the way.
const (
	minRemovalInterval     = time.Second
	maxRemovalFailureDelay = 10 * time.Second
	removalStepPause       = 20 * time.Millisecond
)

// rowsToResetBackoff is how many imported or deleted rows justify a pass each second.
const rowsToResetBackoff = 100

// rowsPerRemovalStep is how many rows one step examines; new rows wait meanwhile.
const rowsPerRemovalStep = 1000

// maxUnfinishedAggregates bounds the memory of a pass, which ends after so many unfinished
// aggregates.
const maxUnfinishedAggregates = 200_000

// selectCandidates lists up to ?4 ledger entries of source ?1, from number ?2 to just before ?3. ?5
// is the proof's horizon.
const selectCandidates = `
	SELECT ` + locationColumns + `,
		r.mark, r.content, coalesce(o.aggregate_type, t.aggregate_type, ''), coalesce(o.aggregate_id, t.aggregate_id, ''),
		t.id IS NOT NULL, t.cancelled_at, (o.position > ?5 AND instr(o.headers, '"not_before"')) IS TRUE,
		` + wasOffered + `,
		r.position IS NULL AND EXISTS (SELECT 1 FROM intake_held h WHERE h.event_id = r.event_id AND state = 'discarded')
	` + fromLedger + ` AND r.source = ?1 AND r.number >= ?2 AND r.number < ?3
	ORDER BY r.number
	LIMIT ?4`

// removalCandidate is a result of selectCandidates.
type removalCandidate struct {
	eventLocation
	keyHash, contentHash       sql.Null[int64]
	aggregateType, aggregateID string
	isTimer                    bool
	cancelledAt                sql.Null[int64]
	wasTimer                   bool // Its event is ahead of the readers, but those of later rows need not be.
	wasOffered, isDiscarded    bool
}

func (c *removalCandidate) scan(rows *sql.Rows) error {
	targets := append(c.scanTargets(),
		&c.keyHash, &c.contentHash, &c.aggregateType, &c.aggregateID, &c.isTimer, &c.cancelledAt, &c.wasTimer, &c.wasOffered, &c.isDiscarded)
	return rows.Scan(targets...)
}

func (c *removalCandidate) ref() RowRef {
	return RowRef{Number: c.number, keyHash: c.keyHash.V, contentHash: c.contentHash.V}
}

// isAheadOfReaders reports whether some reader of the log has not reached the row's event yet, or
// the log has no reader at all.
func (c *removalCandidate) isAheadOfReaders(proof *delivery.Proof) bool {
	return proof.Horizon < 0 || (c.isInLog && c.position.V > proof.Horizon)
}

// isFinished reports whether the row's event is finished everywhere. A held row
// has no event, and is finished only if it was discarded.
//
// A timer is finished if it was cancelled before the proof. The timers that it has superseded were cancelled even
// earlier, so its row never leaves before theirs, and a repeated import revives none.
func (c *removalCandidate) isFinished(proof *delivery.Proof) bool {
	if c.isTimer {
		return c.cancelledAt.Valid && c.cancelledAt.V <= proof.LastCancelledAt
	}
	if !c.position.Valid {
		return c.isDiscarded
	}
	return c.isAccountedFor && !c.isAheadOfReaders(proof) && !proof.IsParked(c.position.V)
}

// ledgerSweep goes through a source's ledger in search of finished rows.
type ledgerSweep struct {
	proof    *delivery.Proof
	nextRow  int64
	examined int // How many entries the last step has examined.

	// unfinishedAggregates has a hash of each aggregate with an unfinished row. Its later rows stay
	// too. Otherwise a repeated import could deliver the unfinished event again without the later
	// events, and the oldest state would be the last to arrive.
	unfinishedAggregates map[int64]struct{}

	hasWaitingRows bool // The sweep has left rows that may be deleted later.
	isDone         bool

	// mayDiffer is true if another sweep may find more rows, even with an equal proof.
	mayDiffer bool
}

// nextFinishedRows returns the next rows that may be deleted. The row at the cursor is never among
// them, because the importer needs it to tell whether the table has been replaced.
func (s *ledgerSweep) nextFinishedRows(ctx context.Context, db *store.Engine, record *sourceRecord) ([]RowRef, error) {
	finished, err := s.scanLedger(ctx, db, record)
	if err != nil {
		damage.MarkIfDamaged(db.Path(), err)
		return nil, fmt.Errorf("find finished rows: %w", err)
	}
	return finished, nil
}

// scanLedger examines the next ledger entries, and returns the rows that may be deleted from the
// application's table. A row qualifies if its event was offered to at least one reader, and if that
// event and all earlier ones of its aggregate are finished everywhere. The sweep ends early at the
// first row that it cannot judge yet.
func (s *ledgerSweep) scanLedger(
	ctx context.Context, db *store.Engine, record *sourceRecord,
) (finished []RowRef, err error) {
	rows, err := db.Reader().QueryContext(ctx, selectCandidates,
		record.id, s.nextRow, record.cursor, rowsPerRemovalStep, s.proof.Horizon)
	if err != nil {
		return nil, err
	}
	defer rows.Close()

	for s.examined = 0; rows.Next(); s.examined++ {
		var candidate removalCandidate
		if err := candidate.scan(rows); err != nil {
			return nil, err
		}
		if !candidate.isAccountedFor { // A missing event means damage.
			return nil, candidate.lostError()
		}

		// A deletion needs the row's hashes. They are missing for a while after the columns change.
		hasHashes := candidate.keyHash.Valid && candidate.contentHash.Valid
		isHeld := !candidate.position.Valid && !candidate.isTimer
		if !hasHashes || isHeld || !candidate.wasOffered {
			s.mayDiffer = true
		}
		isAtMemoryLimit := len(s.unfinishedAggregates) >= maxUnfinishedAggregates
		if (candidate.isAheadOfReaders(s.proof) && !candidate.wasTimer) || !hasHashes || isAtMemoryLimit {
			s.hasWaitingRows = true
			s.isDone = true
			return finished, nil
		}
		s.nextRow = candidate.number + 1

		aggregate := intakestate.Hash64(candidate.aggregateType, candidate.aggregateID)
		_, isAggregateUnfinished := s.unfinishedAggregates[aggregate]
		followsUnfinishedRow := isAggregateUnfinished && candidate.aggregateID != ""
		if !candidate.isFinished(s.proof) || followsUnfinishedRow {
			if !candidate.isTimer { // No event follows it yet.
				s.unfinishedAggregates[aggregate] = struct{}{}
			}
			s.hasWaitingRows = true
			continue
		}
		if candidate.wasOffered { // If every target began after the event, none has had it, and the row stays.
			finished = append(finished, candidate.ref())
		}
	}

	s.isDone = s.examined < rowsPerRemovalStep
	return finished, rows.Err()
}

func newLedgerSweep(proof *delivery.Proof) *ledgerSweep {
	return &ledgerSweep{
		proof:                proof,
		nextRow:              minRowNumber,
		unfinishedAggregates: map[int64]struct{}{},
	}
}

var errBackupKeepsRows = errors.New("a backup is copying the files")

// checkNoBackup returns an error while a backup has copied the log, and has yet to copy the rows of the later
// events. Rows that were finished before a successful check are also finished in the next backup's log.
func checkNoBackup(db *store.Engine) error {
	areKept, err := platform.AreRowsKept(db.Path())
	if err != nil {
		return err
	}
	if areKept {
		return errBackupKeepsRows
	}
	return nil
}

// removeRows deletes finished rows from the source, and then from the ledger.
func (r *sourceRecord) removeRows(ctx context.Context, db *store.Engine, source Source, rows []RowRef) (int64, error) {
	if len(rows) == 0 {
		return 0, nil
	}
	if err := damage.CheckMayDelete(db.Path()); err != nil {
		return 0, err
	}
	if err := checkNoBackup(db); err != nil {
		return 0, err
	}
	if err := db.Sync(); err != nil { // Otherwise a power cut could make the events unfinished again.
		return 0, err
	}

	// Even after an error, the rows that the source has examined must leave the ledger.
	deleted, examined, err := source.Remove(ctx, rows)
	numbers := make([]int64, examined)
	for i := range numbers {
		numbers[i] = rows[i].Number
	}
	ledgerErr := r.deleteFromLedger(context.WithoutCancel(ctx), db, numbers)
	return int64(deleted), errors.Join(err, ledgerErr)
}

// Trim implements `outlog trim`: it deletes the rows of finished events from a source, and returns
// how many. proof, the result of Prove, says which events are finished. Trim may run alongside the
// source's intake, and waits for a running backup.
func Trim(
	ctx context.Context, db *store.Engine, known KnownSource, source Source, proof *delivery.Proof,
) (total int64, err error) {
	sweep := newLedgerSweep(proof)
	for !sweep.isDone {
		rows, err := sweep.nextFinishedRows(ctx, db, &known.record)
		if err != nil {
			return total, err
		}

		deleted, err := known.record.removeRows(ctx, db, source, rows)
		for errors.Is(err, errBackupKeepsRows) && retry.Sleep(ctx, minRemovalInterval) {
			deleted, err = known.record.removeRows(ctx, db, source, rows)
		}
		total += deleted
		if err != nil {
			return total, err
		}
	}
	return total, nil
}

// Remaining counts the rows that Trim has left in the source, by reason. A row is unoffered if
// every target began after its event, and so never got it. Any other row is unfinished. The counts
// leave out the last imported row and skipped rows, which always stay.
func (k KnownSource) Remaining(ctx context.Context, db *store.Engine) (unfinished, unoffered int64, err error) {
	// Trim has deleted the rows that were offered and finished, so an offered row that remains
	// counts as unfinished.
	const isAheadOfSlowestReader = `r.position > coalesce((` + delivery.SelectHorizon + `), r.position)`
	const query = `
		SELECT count(*) FILTER (WHERE is_unfinished), count(*) FILTER (WHERE NOT is_unfinished)
		FROM (
			SELECT ` + wasOffered + ` OR ` + isAheadOfSlowestReader + ` AS is_unfinished
			FROM intake_rows r
			WHERE source = ? AND number < ? AND event_id <> '')`
	err = db.Reader().QueryRowContext(ctx, query, k.record.id, k.record.cursor).Scan(&unfinished, &unoffered)
	return unfinished, unoffered, err
}

// RemoveFinishedRows deletes the rows that proof shows to be finished, and releases the source.
// Call it after Drain. It returns how many finished rows it had to keep, and why. It does nothing
// if the operator has turned removal off.
func (in *Intake) RemoveFinishedRows(
	ctx context.Context, proof *delivery.Proof,
) (kept int, keepReason string, err error) {
	if !in.hasBegun || in.opts.forbidsRemoval() {
		return 0, "", nil
	}
	defer func() { err = errors.Join(err, in.source.Close()) }()

	return in.remover.removeAll(ctx, proof, in.importer.lastRead.sharedReason)
}

// removeAll deletes the rows of all finished events now, without pauses. It returns how many of
// them it had to keep, and why. sharedReason says why the application may still need the table's
// rows, or is "".
func (r *remover) removeAll(
	ctx context.Context, proof *delivery.Proof, sharedReason string,
) (kept int, keepReason string, err error) {
	if !r.opts.allowsRemoval(sharedReason) {
		keepReason = sharedReason
	}

	// Once there is a reason to keep rows, the sweep only counts them.
	record := r.record.current()
	sweep := newLedgerSweep(proof)
	for !sweep.isDone {
		rows, err := sweep.nextFinishedRows(ctx, r.db, record)
		if err != nil {
			return 0, "", err
		}

		var deleted int64
		if keepReason == "" {
			if deleted, err = record.removeRows(ctx, r.db, r.source, rows); err != nil {
				keepReason = err.Error()
			}
		}
		if keepReason != "" {
			kept += len(rows) - int(deleted)
		}
	}

	r.status.setSwept(keepReason == "")
	return kept, keepReason, ctx.Err()
}
