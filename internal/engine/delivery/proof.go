package delivery

import (
	"context"
	"database/sql"
	"errors"
	"maps"

	"outlog/internal/base/damage"
	"outlog/internal/base/logrow"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// Proof shows which events all consumers and relays had finished at one moment: the events up to
// Horizon that are not parked.
//
// A damaged page can lose a parked row, which would make an unfinished event look finished. So a
// Proof is only returned if the parked rows agree with their control totals. The intake's schema.sql explains
// those totals, which are in the columns named tally.
type Proof struct {
	// Horizon is the lowest cursor of all consumers and relays, or -1 if the log has none.
	Horizon int64
	// LastCancelledAt is the latest time at which a timer was cancelled, in Unix microseconds.
	LastCancelledAt int64
	// HasControlTotals is false for the log of a Go program, and for a log that is not migrated
	// yet.
	HasControlTotals bool
	// ParkedRows is the number of rows that were read. It is a measure of the proof's cost.
	ParkedRows int

	parkedPositions map[int64]uint64 // a sparse bitmap with one bit for each position
}

// IsParked reports whether a consumer or relay has parked the event at a position.
func (p *Proof) IsParked(position int64) bool {
	return p.parkedPositions[position/64]&(1<<(position%64)) != 0
}

// Equal reports whether two proofs show the same events as finished.
func (p *Proof) Equal(other *Proof) bool {
	return p.Horizon == other.Horizon && p.LastCancelledAt == other.LastCancelledAt &&
		maps.Equal(p.parkedPositions, other.parkedPositions)
}

func (p *Proof) markParked(position int64) {
	p.parkedPositions[position/64] |= 1 << (position % 64)
}

// Prove finds out which events all consumers and relays have finished, reliably enough to delete
// their rows: the events up to the lowest cursor (Horizon) that are not parked. A damaged page can
// lose a parked row, so Prove reads all of them, and checks them against their control totals. If
// they differ, the error matches sqlcode.ErrDamaged. All reads of q must see one snapshot.
func Prove(ctx context.Context, q store.Querier) (*Proof, error) {
	proof := &Proof{parkedPositions: map[int64]uint64{}}
	var err error
	if proof.HasControlTotals, err = HasControlTotals(ctx, q); err != nil {
		return nil, err
	}

	// The log's own control total (tally) is the sum of a number for each consumer, and of the total
	// for the relays' parked events. The formula is that of the triggers in the intake's schema.sql.
	const selectHorizon = `
		SELECT
			coalesce((` + SelectHorizon + `), -1),
			(SELECT coalesce(max(cancelled_at), 0) FROM outlog_timers WHERE cancelled_at IS NOT NULL),
			(SELECT coalesce(sum(created_at % 1000000007 + 2 * generation + paused), 0) FROM outlog_consumers)`
	var consumersPart int64
	if err := q.QueryRowContext(ctx, selectHorizon).Scan(&proof.Horizon, &proof.LastCancelledAt, &consumersPart); err != nil {
		return nil, err
	}

	logTotal, err := logrow.ControlTotal(ctx, q)
	if errors.Is(err, sql.ErrNoRows) {
		return nil, damage.Errorf("the log's row in %s is missing", logrow.Table)
	}
	if err != nil {
		return nil, err
	}
	relays := controlTotal{consumer: "relay", sum: logTotal - consumersPart}

	// A consumer's total is stored with its cursor subtracted, so that it covers the cursor too.
	const selectConsumerTotals = `SELECT coalesce(name, ''), coalesce(tally + position, -1) FROM outlog_consumers`
	scan := func(rows *sql.Rows, t *controlTotal) error { return rows.Scan(&t.consumer, &t.sum) }
	totals, err := store.All(ctx, q, scan, selectConsumerTotals)
	if err != nil {
		return nil, err
	}

	for _, total := range totals {
		description := "the unfinished events of " + total.consumer
		if err := proof.addParkedRows(ctx, q, total, description, `consumer = ?1`); err != nil {
			return nil, err
		}
	}
	// A lost consumer also shows in this total, so its error is about the list of targets.
	if err := proof.addParkedRows(ctx, q, relays, "the targets", `consumer IN (?1, 'relay:upstream')`); err != nil {
		return nil, err
	}
	return proof, nil
}

// HasControlTotals reports whether a log has the triggers that maintain control totals.
func HasControlTotals(ctx context.Context, q store.Querier) (bool, error) {
	return parked.HasTable(ctx, q, "intake_tally_parked")
}

// controlTotal is the sum that the weights of a consumer's parked events must have.
type controlTotal struct {
	consumer string
	sum      int64
}

// addParkedRows marks the parked events of a consumer, or of the relays, as unfinished. It also
// checks that none is lost: their weights must add up to the control total. condition selects the
// rows, with total.consumer as ?1, and description names them in the error.
func (p *Proof) addParkedRows(
	ctx context.Context, q store.Querier, total controlTotal, description, condition string,
) error {
	// The second column is the weight, a hash of the position, as in the triggers of the intake's schema.sql.
	query := `
		SELECT coalesce(position, 0), coalesce(position * 1588635695 % 2147483647 * position % 1000000007 + 1, 0)
		FROM outlog_parked NOT INDEXED
		WHERE ` + condition
	rows, err := q.QueryContext(ctx, query, total.consumer)
	if err != nil {
		return err
	}
	defer rows.Close()

	var sum, position, weight int64
	for rows.Next() {
		if err := rows.Scan(&position, &weight); err != nil {
			return err
		}
		sum += weight
		p.markParked(max(position, 0)) // A damaged row may have a negative position.
		p.ParkedRows++
	}
	if err := rows.Err(); err != nil {
		return err
	}

	if p.HasControlTotals && sum != total.sum {
		return damage.Errorf("the list of %s does not match its control total", description)
	}
	return nil
}

// ProveNow calls Prove in a new read transaction.
func ProveNow(ctx context.Context, db *store.Engine) (*Proof, error) {
	snapshot, err := db.Reader().BeginTx(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer snapshot.Rollback()
	return Prove(ctx, snapshot)
}
