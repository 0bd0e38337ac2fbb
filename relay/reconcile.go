package relay

import (
	"fmt"
	"time"

	"outlog/outbox"
)

// observed is the input of reconcile.
type observed struct {
	logID  string
	at     time.Time
	cursor Cursor
	tail   Tail
	// last is the message at tail.LastSeq, nil when the stream does not hold it.
	last *Message
	// beyond holds the messages after the cursor, up to a page, when the stream
	// is ahead; nil for one that the stream does not hold.
	beyond []*Message
	// next holds the events after the cursor that belong on the stream, up to as
	// many as beyond; those parked or discarded are not among them.
	next []entry
	// parked holds the positions of those of beyond that are parked at the
	// relay, by event id: they were sent late.
	parked map[string]int64
	// atEnd is the cursor of the stream's last message, if the stream ends before the relay's
	// cursor; nil if the log does not know it.
	atEnd *Cursor
	// highest is the highest sequence the relay ever had acknowledged.
	highest uint64
	// stranger: the stream bears the mark of another database.
	stranger bool
}

// An action makes stream and cursor match. Its value is that of Plan.Action.
type action = string

const (
	goOn    action = "go on"   // the stream ends where the cursor says
	advance action = "advance" // it is ahead by rows of the log: move the cursor forward
	rewind  action = "rewind"  // it has lost its tail: move the cursor back
	rebuild action = "rebuild" // it is not the log's: delete it and publish again
	leave   action = "leave"   // it is another database's: touch nothing
)

// plan is the decision about a stream.
type plan struct {
	action   action
	progress        // the new cursor, and what advance found on the stream
	firstSeq uint64 // of the rebuilt stream
	reason   string
}

// seqMargin separates a rebuilt stream from the one before: a publish that an
// earlier relay still has under way expects a sequence below it and is refused.
const seqMargin = 10_000

// reconcile decides, without I/O, how to make stream and cursor match. It compares sequences
// first, then contents.
func reconcile(o observed) plan {
	switch {
	case !o.tail.Exists:
		return o.rebuild("there is no stream")
	case o.stranger:
		return plan{action: leave, progress: progress{cursor: o.cursor}, reason: "another database publishes to it, of which this one may be a copy"}
	case o.tail.Unfit != "" && o.tail.Msgs == 0:
		return o.rebuild("%s", o.tail.Unfit)
	case o.tail.missing() > 0:
		return o.rebuild("%d messages are missing between its first, %d, and its last, %d", o.tail.missing(), o.tail.FirstSeq, o.tail.LastSeq)
	case o.tail.LastSeq > o.cursor.StreamSeq:
		return o.ahead()
	}
	p := plan{action: goOn, progress: progress{cursor: o.cursor}}
	if o.tail.LastSeq < o.cursor.StreamSeq {
		if o.atEnd == nil {
			return o.rebuild("it ends at %d and the log no longer knows what was there", o.tail.LastSeq)
		}
		p = plan{action: rewind, progress: progress{cursor: *o.atEnd}, reason: "it has lost its tail"}
	}
	switch m := o.last; {
	case m == nil && o.tail.FirstSeq <= o.tail.LastSeq:
		return o.rebuild("its last message %d cannot be read", o.tail.LastSeq)
	case m == nil:
		return p
	case m.LogID != o.logID || m.Record.EventID != p.cursor.EventID:
		return o.rebuild("its message %d is %q, the log published %q", o.tail.LastSeq, m.Record.EventID, p.cursor.EventID)
	case p.action == goOn:
		p.cursor.EventPosition = m.Record.Position
	}
	return p
}

// rebuild plans a new stream that begins above every sequence used so far.
func (o *observed) rebuild(reason string, args ...any) plan {
	first := uint64(1)
	if top := max(o.highest, o.cursor.StreamSeq, o.tail.LastSeq); top > 0 {
		first = top + seqMargin
	}
	return plan{action: rebuild, firstSeq: first, reason: fmt.Sprintf(reason, args...)}
}

// ahead plans for a stream that holds more than the cursor knows: events that
// the log holds next, in their order, and parked ones in between.
func (o *observed) ahead() plan {
	p := plan{action: advance, progress: progress{cursor: o.cursor}, reason: "it holds rows that were published just before a crash"}
	// The stream's limits may have dropped n messages after the cursor. They were the log's
	// next n events if the first remaining message is event n+1.
	dropped := int(o.tail.FirstSeq) - int(o.cursor.StreamSeq) - 1
	if dropped > 0 && dropped < min(len(o.beyond), len(o.next)) && o.beyond[dropped] != nil && o.beyond[dropped].Record.EventID == o.next[dropped].EventID {
		for i := range dropped {
			o.beyond[i] = &Message{LogID: o.logID, Record: o.next[i].Record}
		}
	}
	next := o.next
	for _, m := range o.beyond {
		seq := p.cursor.StreamSeq + 1
		if m == nil {
			return o.rebuild("its message %d cannot be read", seq)
		}
		position, parked := o.parked[m.Record.EventID]
		switch {
		case m.LogID != o.logID:
			return o.rebuild("its message %d is not of this log", seq)
		case len(next) > 0 && m.Record.EventID == next[0].EventID:
			p.add(&next[0], o.at)
			next = next[1:]
		// It was sent when the cursor had passed it, so nothing before it is left;
		// a power loss may have taken that cursor back.
		case parked && (len(next) == 0 || next[0].Position > position):
			p.add(&entry{Record: outbox.Record{Position: position, EventID: m.Record.EventID}, late: true}, o.at)
			delete(o.parked, m.Record.EventID) // a second one would be a ghost
		default:
			return o.rebuild("its message %d, %q, is not what the log holds after position %d", seq, m.Record.EventID, p.cursor.Position)
		}
	}
	return p
}
