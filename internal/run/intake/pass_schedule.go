package intake

import "time"

// A pass over many rows is followed by a cooldown of cooldownFactor times its duration. That limits
// audits and removals to 2 % of a processor each, however many rows stay in the table.
const cooldownFactor = 50

// maxPassBackoff is the pause between passes while the source keeps changing. A pass has a fixed
// cost that exceeds the cost of an event, so one pass should serve many events.
const maxPassBackoff = 10 * time.Second

// passSchedule schedules an audit or a removal. A pass goes through all rows in several steps.
type passSchedule struct {
	isRequested bool // Something has changed since the last pass began.
	isRunning   bool
	nextRow     int64         // The row number at which a running audit continues.
	cost        time.Duration // The cost of the running pass so far.
	nextStepAt  time.Time     // The earliest time for the next step.

	// The backoff doubles with each pass that closely follows another. Unlike the cooldown in
	// nextStepAt, it can be cut short by resetBackoff.
	backoff    time.Duration
	backoffEnd time.Time
}

// request asks for a pass. If a pass is running, another follows it.
func (p *passSchedule) request() { p.isRequested = true }

// restart abandons any running pass, and makes a new pass due at once.
func (p *passSchedule) restart() { *p = passSchedule{isRequested: true} }

// cancel abandons any running or requested pass.
func (p *passSchedule) cancel() { p.isRequested, p.isRunning = false, false }

func (p *passSchedule) continueAt(rowNumber int64) { p.nextRow = rowNumber }

func (p *passSchedule) delayNextStep(delay time.Duration) { p.nextStepAt = time.Now().Add(delay) }

// timeUntilStep returns the time until the next step, and false if there is nothing to do.
func (p *passSchedule) timeUntilStep() (time.Duration, bool) {
	return max(time.Until(p.nextStepAt), time.Until(p.backoffEnd)), p.isRequested || p.isRunning
}

// startStep reports whether it is time for the next step of a pass through the table's rows. If no
// pass is running, that step begins a new pass at the first row.
func (p *passSchedule) startStep() bool {
	if wait, ok := p.timeUntilStep(); !ok || wait > 0 {
		return false
	}

	if !p.isRunning {
		// The pause between passes keeps growing only while they follow each other closely.
		if time.Since(p.backoffEnd) > maxPassBackoff {
			p.backoff = 0
		}
		*p = passSchedule{isRunning: true, nextRow: minRowNumber, backoff: p.backoff}
	}
	return true
}

// maxCostPerRow caps the measured cost of a step. A step that takes longer has waited for a lock or
// for the processor, which is no reason for a longer cooldown.
const maxCostPerRow = time.Millisecond

// addCost adds the cost of a step to the running pass.
func (p *passSchedule) addCost(startedAt time.Time, rows int) {
	p.cost += min(time.Since(startedAt), time.Duration(rows)*maxCostPerRow)
}

// finish ends the pass. The cooldown lasts minCooldown, or longer if the pass was expensive.
func (p *passSchedule) finish(minCooldown time.Duration) {
	p.isRunning = false
	p.nextStepAt = time.Now().Add(max(minCooldown, cooldownFactor*p.cost))
}

// increaseBackoff delays the next pass by minBackoff at first, doubling up to maxPassBackoff.
func (p *passSchedule) increaseBackoff(minBackoff time.Duration) {
	p.backoff = min(max(2*p.backoff, minBackoff), maxPassBackoff)
	p.backoffEnd = time.Now().Add(p.backoff)
}

// resetBackoff undoes increaseBackoff.
func (p *passSchedule) resetBackoff() { p.backoff, p.backoffEnd = 0, time.Time{} }
