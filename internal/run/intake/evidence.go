package intake

import (
	"context"
	"database/sql"
	"sync"
	"time"

	"outlog/internal/base/damage"
	"outlog/internal/base/human"
	"outlog/internal/base/logrow"
	"outlog/internal/engine/delivery"
	"outlog/store"
)

// The application's row is the original, and the log is a copy that may be damaged. So deleting a
// row requires positive evidence: a ledger entry that says where its event is, and a proof that the
// event is finished. If the log lacks either, the row stays.

// These fragments select an eventLocation for each ledger entry r whose row was not skipped.
const (
	locationColumns = `r.number, r.position, o.position IS NOT NULL, CASE
		WHEN r.position IS NULL THEN t.id IS NOT NULL OR EXISTS (SELECT 1 FROM intake_held h WHERE h.event_id = r.event_id)
		WHEN o.position IS NULL THEN r.position <= ` + logrow.PrunedThroughSQL + `
		ELSE o.event_id = r.event_id END IS TRUE`
	fromLedger = `
		FROM intake_rows r LEFT JOIN outbox o ON o.position = r.position
		LEFT JOIN outlog_timers t ON t.event_id = iif(r.position IS NULL, r.event_id, NULL)
		WHERE r.event_id <> ''`
)

// eventLocation says where the event of a row is.
type eventLocation struct {
	number         int64
	position       sql.Null[int64] // NULL if the row is in intake_held, or is a timer
	isInLog        bool
	isAccountedFor bool // The event is in the log or was pruned, or it is a timer, or its row is held.
}

func (l *eventLocation) scanTargets() []any {
	return []any{&l.number, &l.position, &l.isInLog, &l.isAccountedFor}
}

func (l *eventLocation) lostError() error {
	return damage.Errorf("the log has lost the event of row %d", l.number)
}

// Prove returns a proof of which events are finished, which is needed to delete rows. If the log
// may be damaged, the error matches sqlcode.ErrDamaged, and the damage marker stops later removals
// too.
func Prove(ctx context.Context, db *store.Engine) (*delivery.Proof, error) {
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

// checkLedger detects lost writes in the log. It verifies the control totals, and that each row in
// the ledger is held, or has an event that is in the log or was pruned. It returns a summary.
func checkLedger(ctx context.Context, q store.Querier) (string, error) {
	hasControlTotals, err := delivery.HasControlTotals(ctx, q)
	if err != nil {
		return "", err
	}
	if !hasControlTotals {
		return "this log has no control totals yet", nil
	}
	if _, err := delivery.Prove(ctx, q); err != nil { // This fails if a control total is wrong.
		return "", err
	}

	rows, err := q.QueryContext(ctx, `SELECT `+locationColumns+fromLedger)
	if err != nil {
		return "", err
	}
	defer rows.Close()

	var count int64
	for rows.Next() {
		count++
		var location eventLocation
		if err := rows.Scan(location.scanTargets()...); err != nil {
			return "", err
		}
		if !location.isAccountedFor {
			return "", location.lostError()
		}
	}

	summary := "the control totals match, and the events of " + human.Count(count, "row", "rows") + " are accounted for"
	return summary, rows.Err()
}

// prover calls Prove for the intakes of a group, one call at a time, so that one proof serves many
// files. A proof reads every parked event, so it runs in the background, where it delays no import.
type prover struct {
	mu     sync.Mutex
	latest *proofAttempt
}

// proofAttempt is one call of Prove. Its other fields may be read once done is closed.
type proofAttempt struct {
	done        chan struct{}
	proof       *delivery.Proof
	err         error
	cooldownEnd time.Time
}

// maxCostPerParkedEvent caps the measured cost of a proof, as maxCostPerRow does for a pass.
const maxCostPerParkedEvent = 5 * time.Microsecond

// latestAttempt returns the newest attempt, or nil if there has been none.
func (p *prover) latestAttempt() *proofAttempt {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.latest
}

// awaitNewer returns a completed proof attempt that is newer than staleAttempt. If necessary, it
// starts that attempt in the background.
//
// It waits only briefly, so that imports continue. If no result is ready by then, it returns nil
// and the delay after which to call again.
func (p *prover) awaitNewer(
	ctx context.Context, db *store.Engine, staleAttempt *proofAttempt, goroutines *sync.WaitGroup,
) (*proofAttempt, time.Duration) {
	attempt, delay := p.findOrStartNewer(ctx, db, staleAttempt, goroutines)
	if attempt == nil {
		return nil, delay
	}

	timeout := time.NewTimer(removalStepPause)
	defer timeout.Stop()
	select {
	case <-attempt.done:
		return attempt, 0
	case <-timeout.C:
		return nil, retryDelay
	}
}

// findOrStartNewer lets all intakes share the work of proving which events are finished. It returns
// the latest attempt if that is newer than staleAttempt, and otherwise starts one in the
// background. If it is too early for another attempt, it returns nil and how long to wait.
func (p *prover) findOrStartNewer(
	ctx context.Context, db *store.Engine, staleAttempt *proofAttempt, goroutines *sync.WaitGroup,
) (*proofAttempt, time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.latest != staleAttempt {
		return p.latest, 0
	}
	if delay := staleAttempt.remainingCooldown(); delay > 0 {
		return nil, delay
	}

	attempt := &proofAttempt{done: make(chan struct{})}
	p.latest = attempt
	goroutines.Go(func() { attempt.run(ctx, db) })
	return attempt, 0
}

// run works out which events are finished. It then sets a pause before the next attempt, in
// proportion to the time taken, so that proofs use only a small share of a processor.
func (a *proofAttempt) run(ctx context.Context, db *store.Engine) {
	defer close(a.done)

	startedAt := time.Now()
	a.proof, a.err = Prove(ctx, db)
	if a.err != nil {
		return
	}

	// The elapsed time may include waiting for a lock or for the processor. So cap it at what this
	// number of parked events should cost.
	cost := min(time.Since(startedAt), time.Duration(a.proof.ParkedRows)*maxCostPerParkedEvent)
	a.cooldownEnd = time.Now().Add(cooldownFactor * cost)
}

// remainingCooldown returns how long to wait before starting the next attempt, or 0 if this attempt
// is nil. While this attempt is still running, it returns a short delay after which to call again.
func (a *proofAttempt) remainingCooldown() time.Duration {
	if a == nil {
		return 0
	}
	select {
	case <-a.done:
		return time.Until(a.cooldownEnd)
	default:
		return removalStepPause
	}
}
