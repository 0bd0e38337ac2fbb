package intake

import (
	"context"
	"database/sql"
	"sync"
	"time"

	"outlog/internal/base/damage"
	"outlog/internal/base/human"
	"outlog/internal/maintenance/delivery"
	"outlog/store"
)

// The application's row is the original, and the log is a copy that may be damaged. So deleting a
// row requires positive evidence: a ledger entry that says where its event is, and a proof that the
// event is finished. If the log lacks either, the row stays.

// These fragments select an eventLocation for each ledger entry r whose row was not skipped.
const (
	traceColumns = `r.number, r.position, o.position IS NOT NULL, CASE
		WHEN r.position IS NULL THEN EXISTS (SELECT 1 FROM intake_held h WHERE h.event_id = r.event_id)
		WHEN o.position IS NULL THEN r.position <= (SELECT pruned_through FROM outlog_meta)
		ELSE o.event_id = r.event_id END IS TRUE`
	ofEntries = `
		FROM intake_rows r LEFT JOIN outbox o ON o.position = r.position
		WHERE r.event_id <> ''`
)

// trace says where the event of a row is.
type trace struct {
	number   int64
	position sql.Null[int64] // It is NULL if the row is in intake_held.
	inLog    bool
	found    bool // The event is in the log or was pruned, or its row is held.
}

func (t *trace) fields() []any { return []any{&t.number, &t.position, &t.inLog, &t.found} }

func (t *trace) lost() error { return damage.Errorf("the log has lost the event of row %d", t.number) }

// Prove returns a proof of which events are finished, which is needed to delete rows. If the log may
// be damaged, the error matches sqlcode.ErrDamaged, and the damage marker stops later removals too.
func Prove(ctx context.Context, db *store.DB) (*delivery.Proof, error) {
	if err := damage.CheckMayDelete(db.Path()); err != nil {
		return nil, err
	}

	proof, err := delivery.ProveNow(ctx, db)
	damage.MarkIfDamaged(db.Path(), err)
	return proof, err
}

// Check verifies the control totals, and that the event of every ledger entry is accounted for. A
// removal makes the same checks before it deletes rows. A log without control totals passes.
var Check = store.Check{Name: "rows and their events", Run: checkLedger}

func checkLedger(ctx context.Context, q store.Querier) (string, error) {
	tallied, err := delivery.HasTallies(ctx, q)
	if err != nil {
		return "", err
	}
	if !tallied {
		return "this log has no tallies yet", nil
	}
	if _, err := delivery.Prove(ctx, q); err != nil {
		return "", err
	}

	rows, err := q.QueryContext(ctx, `SELECT `+traceColumns+ofEntries)
	if err != nil {
		return "", err
	}
	defer rows.Close()

	var n int64
	for rows.Next() {
		n++
		var t trace
		if err := rows.Scan(t.fields()...); err != nil {
			return "", err
		}
		if !t.found {
			return "", t.lost()
		}
	}

	summary := "the tallies match, and the events of " + human.Count(n, "row", "rows") + " are accounted for"
	return summary, rows.Err()
}

// prover calls Prove for the intakes of a group, one call at a time, so that one proof serves many
// files. A proof reads every parked event, so it runs in the background, where it delays no import.
type prover struct {
	mu     sync.Mutex
	latest *attempt
}

// attempt is one call of Prove. Its other fields may be read once done is closed.
type attempt struct {
	done      chan struct{}
	proof     *delivery.Proof
	err       error
	restUntil time.Time
}

// maxCostPerParkedEvent caps the measured cost of a proof, as maxCostPerRow does for a pass.
const mostPerParked = 5 * time.Microsecond

// latestAttempt returns the newest attempt, or nil if there has been none.
func (p *prover) last() *attempt {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.latest
}

// awaitNewer returns a finished attempt that is newer than outdated, and starts that attempt in
// running if necessary. If none finishes within a short wait, it returns nil and a retry delay.
func (p *prover) after(
	ctx context.Context, db *store.DB, outdated *attempt, running *sync.WaitGroup,
) (*attempt, time.Duration) {
	a, rest := p.begin(ctx, db, outdated, running)
	if a == nil {
		return nil, rest
	}

	patience := time.NewTimer(removePause)
	defer patience.Stop()
	select {
	case <-a.done:
		return a, 0
	case <-patience.C:
		return nil, retryEvery
	}
}

// findOrStartNewer returns an attempt that is newer than outdated, and may still be running. If it
// is too early to start that attempt, it returns nil and a retry delay.
func (p *prover) begin(
	ctx context.Context, db *store.DB, outdated *attempt, running *sync.WaitGroup,
) (*attempt, time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.latest != outdated {
		return p.latest, 0
	}
	if rest := outdated.rest(); rest > 0 {
		return nil, rest
	}

	a := &attempt{done: make(chan struct{})}
	p.latest = a
	running.Go(func() { a.run(ctx, db) })
	return a, 0
}

// run makes the proof, and sets a cooldown in proportion to its cost.
func (a *attempt) run(ctx context.Context, db *store.DB) {
	defer close(a.done)

	began := time.Now()
	a.proof, a.err = Prove(ctx, db)
	if a.err != nil {
		return
	}

	cost := min(time.Since(began), time.Duration(a.proof.Parked)*mostPerParked)
	a.restUntil = time.Now().Add(restFactor * cost)
}

// rest returns how long the next attempt has to wait. a may be nil.
func (a *attempt) rest() time.Duration {
	if a == nil {
		return 0
	}
	select {
	case <-a.done:
		return time.Until(a.restUntil)
	default:
		return removePause
	}
}
