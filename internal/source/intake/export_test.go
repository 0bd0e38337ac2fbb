package intake

import (
	"context"
	"time"
)

// Step does what Run does between two waits, as if all pauses had passed. more reports that
// there is more to do at once.
func (in *Intake) Step(ctx context.Context) (more bool, err error) {
	in.rows.audit.due, in.removal.due = time.Time{}, time.Time{}
	in.rows.audit.resetDelay()
	in.removal.resetDelay()
	if a := in.opts.Group.prover.last(); a != nil {
		<-a.done
		a.restUntil = time.Time{}
	}
	_, err = in.step(ctx)
	return in.rows.behind || in.held.decided || in.rows.audit.running || in.rows.audit.wanted || in.removal.running, err
}

// Wake schedules all work, as changes of the source and of the log do.
func (in *Intake) Wake() {
	in.rows.behind, in.rows.audit.wanted, in.removal.wanted = true, true, true
	in.logChanged()
}

// Scan does what Run does between two pauses, without running the intakes.
func (t *Tenants) Scan(ctx context.Context) { t.scan(ctx, Beginning) }

// StepAndRecord is one iteration of Run, without its waits.
func (in *Intake) StepAndRecord(ctx context.Context) error {
	in.rows.wake()
	_, err := in.step(ctx)
	in.recordResult(ctx, err)
	return err
}
