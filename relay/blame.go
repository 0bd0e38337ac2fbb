package relay

import (
	"errors"
	"slices"

	"outlog/outbox"
)

// blame decides whether a publish without an answer is the fault of one event or an outage.
//
// Both look alike: no answer comes. So an event that alone fails while others are stored is
// at fault: the append before it was stored, then nothing but this event failed, and the next
// append stores another one. That failure counts as an attempt. With nothing else to send
// nothing is proved, and nothing is held up either.
//
// The event that is next in the log must be out of the way for that. After holdUps failures in
// a row, with stream and cursor in agreement each time, it is parked without an attempt counted.
// Each one parked so doubles the number, until something is stored: an outage in which the broker
// answers everything but publishes parks few.
type blame struct {
	flows  bool    // the last append stored something
	last   failure // since then, or since the last doubt
	alone  bool    // the append before it was stored, and only this event has failed since
	times  int     // in a row
	passed int     // events parked so since something was stored
	guilty failure // that is still to be counted
}

// failure is an event that was not stored, and why.
type failure struct {
	event *outbox.Record
	err   error
}

const holdUps = 3

// noteAppend notes how an append of events ended, of which n were stored.
func (b *blame) noteAppend(events []entry, n int, err error) {
	if n > 0 {
		if b.alone && b.last.event.EventID != events[0].EventID {
			b.guilty = b.last
		}
		*b = blame{flows: true, guilty: b.guilty}
	}
	if err == nil || isRefused(err) { // a refusal proves nothing: the event may not even have been sent
		return
	}
	if !errors.Is(err, ErrOutage) {
		b.dropEvidence()
		return
	}
	e := &events[n].Record
	if b.last.event == nil || b.last.event.EventID != e.EventID {
		b.alone, b.times = b.flows, 0
	}
	b.last, b.flows = failure{e, err}, false
	b.times++
}

// dropEvidence drops the evidence against a single event, because the stream is at fault.
func (b *blame) dropEvidence() { *b = blame{passed: b.passed, guilty: b.guilty} }

// failed reports whether the first of the log's next events failed last.
func (b *blame) failed(next []entry) bool {
	return len(next) > 0 && b.last.event != nil && b.last.event.EventID == next[0].EventID
}

// blocksOthers reports whether the first of the log's next events is to make way for another.
func (b *blame) blocksOthers(next []entry) bool {
	return b.failed(next) && b.times >= holdUps<<min(b.passed, 20) &&
		slices.ContainsFunc(next, func(e entry) bool { return e.Aggregate() != next[0].Aggregate() })
}

func isRefused(err error) bool {
	_, ok := errors.AsType[*RefusedError](err)
	return ok
}
