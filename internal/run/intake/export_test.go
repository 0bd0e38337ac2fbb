package intake

import (
	"context"
	"time"
)

// Step does what Run does between two waits, as if all pauses had passed. more reports that
// there is more to do at once.
func (in *Intake) Step(ctx context.Context) (more bool, err error) {
	in.importer.audit.nextStepAt, in.remover.schedule.nextStepAt = time.Time{}, time.Time{}
	in.importer.audit.resetBackoff()
	in.remover.schedule.resetBackoff()
	if a := in.opts.Group.prover.latestAttempt(); a != nil {
		<-a.done
		a.cooldownEnd = time.Time{}
	}
	_, err = in.step(ctx)
	return in.importer.needsRead || in.releaser.isRequested || in.importer.audit.isRunning || in.importer.audit.isRequested || in.remover.schedule.isRunning, err
}

// Wake schedules all work, as changes of the source and of the log do.
func (in *Intake) Wake() {
	in.importer.requestRead()
	in.importer.audit.request()
	in.remover.requestPass()
	in.onLogCommit()
}

// Scan does what Run does between two pauses, without running the intakes.
func (t *Tenants) Scan(ctx context.Context) { t.scan(ctx, Beginning) }

// StepAndRecord is one iteration of Run, without its waits.
func (in *Intake) StepAndRecord(ctx context.Context) error {
	in.lag.beginStep()
	_, err := in.step(ctx)
	in.recordResult(ctx, err)
	return err
}

// WakeByCommit schedules the work that a commit to the log does.
func (in *Intake) WakeByCommit() { in.onLogCommit() }
