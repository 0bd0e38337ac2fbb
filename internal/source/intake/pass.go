package intake

import "time"

// A pass over many rows is followed by a cooldown of cooldownFactor times its duration. That limits
// audits and removals to 2 % of a processor each, however many rows stay in the table.
const restFactor = 50

// maxPassBackoff is the pause between passes while the source keeps changing. A pass has a fixed
// cost that exceeds the cost of an event, so one pass should serve many events.
const rarely = 10 * time.Second

// passSchedule schedules an audit or a removal. A pass goes through all rows in several steps.
type pass struct {
	wanted  bool // Something has changed since the last pass began.
	running bool
	next    int64         // The row number at which a running audit continues.
	spent   time.Duration // The cost of the running pass so far.
	due     time.Time     // The earliest time for the next step.

	// The backoff doubles with each pass that closely follows another. Unlike the cooldown in
	// nextStepAt, it can be cut short by resetBackoff.
	spacing time.Duration
	spaced  time.Time
}

// pending returns the time until the next step, and false if there is nothing to do.
func (p *pass) pending() (time.Duration, bool) {
	return max(time.Until(p.due), time.Until(p.spaced)), p.wanted || p.running
}

// start reports whether a step is due, and begins a pass if none is running.
func (p *pass) start() bool {
	if wait, ok := p.pending(); !ok || wait > 0 {
		return false
	}

	if !p.running {
		if time.Since(p.spaced) > rarely { // The source was quiet, or the last pass was blocked.
			p.spacing = 0
		}
		*p = pass{running: true, next: beforeAll, spacing: p.spacing}
	}
	return true
}

// maxCostPerRow caps the measured cost of a step. A step that takes longer has waited for a lock or
// for the processor, which is no reason for a longer cooldown.
const mostPerRow = time.Millisecond

// charge adds the cost of a step to the running pass.
func (p *pass) charge(began time.Time, rows int) {
	p.spent += min(time.Since(began), time.Duration(rows)*mostPerRow)
}

// finish ends the pass. The cooldown lasts minCooldown, or longer if the pass was expensive.
func (p *pass) end(least time.Duration) {
	p.running = false
	p.due = time.Now().Add(max(least, restFactor*p.spent))
}

// increaseBackoff delays the next pass by minBackoff at first, doubling up to maxPassBackoff.
func (p *pass) slowDown(least time.Duration) {
	p.spacing = min(max(2*p.spacing, least), rarely)
	p.spaced = time.Now().Add(p.spacing)
}

// resetBackoff undoes increaseBackoff.
func (p *pass) resetDelay() { p.spacing, p.spaced = 0, time.Time{} }
