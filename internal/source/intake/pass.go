package intake

import "time"

// A pass over many rows is followed by a pause of restFactor times its duration. That limits
// audits and removals to 2 % of a processor each, however many rows stay in the table.
const restFactor = 50

// rarely is the pause between passes while the source keeps changing. A pass has a fixed cost
// that exceeds the cost of an event, so one pass should serve many events.
const rarely = 10 * time.Second

// pass is the schedule of work that goes through all rows, one step at a time.
type pass struct {
	wanted  bool // something has changed since the last pass began
	running bool
	next    int64         // the number at which the running pass continues
	spent   time.Duration // by the running pass
	due     time.Time     // the earliest time for the next step
	spacing time.Duration // doubles with each pass that soon follows another
	spaced  time.Time     // when the next pass begins, unless it is hurried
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
		if time.Since(p.spaced) > rarely { // the source was quiet, or the last pass was blocked
			p.spacing = 0
		}
		*p = pass{running: true, next: beforeAll, spacing: p.spacing}
	}
	return true
}

// mostPerRow bounds what a row is charged. A step that takes longer has waited for a lock or for
// the processor, which is no reason to rest.
const mostPerRow = time.Millisecond

// charge adds the cost of a step to the running pass.
func (p *pass) charge(began time.Time, rows int) {
	p.spent += min(time.Since(began), time.Duration(rows)*mostPerRow)
}

// end finishes a pass. The next one begins after least, or later if this one was expensive.
func (p *pass) end(least time.Duration) {
	p.running, p.due = false, time.Now().Add(max(least, restFactor*p.spent))
}

// slowDown delays the next pass: by least at first, then by twice as long each time, up to rarely.
func (p *pass) slowDown(least time.Duration) {
	p.spacing = min(max(2*p.spacing, least), rarely)
	p.spaced = time.Now().Add(p.spacing)
}

// resetDelay undoes slowDown.
func (p *pass) resetDelay() { p.spacing, p.spaced = 0, time.Time{} }
