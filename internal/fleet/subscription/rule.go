package subscription

import "outlog/internal/base/tally"

// Each message carries the tally of all events that its source has published before it. A subscription
// remembers the ids that it has read, and the tallies that are settled. A tally is settled if its set has
//
//   - no event that the subscription still needs, so nothing before the message is lost, and
//   - every event that was skipped without reading its id, so none of those can follow.
//
// The rule: an event is stored only if its id is new, and the tally before it is settled.
//
// Adding or removing an event whose id is remembered keeps both properties. Apart from a start, that is the
// only way in which a tally becomes settled. Times, positions and versions play no part.

// memory is what a subscription remembers. It commits together with the events.
type memory interface {
	hasID(eventID string) bool
	addID(eventID string) (isNew bool)
	isSettled(tally.Tally) bool
	settle(tally.Tally)
	unsettleAll()
}

type verdict int

const (
	take   verdict = iota // Store the event. The cursor has passed the message.
	pass                  // The message has no new event.
	hold                  // The cursor stays, but a later message may still bring the proof.
	reread                // The proof is found, so read again from the cursor.
)

// reading applies the rule to the messages of one reader of the stream. It does no I/O of its own.
type reading struct {
	cursor
	ahead     lookahead
	untallied untalliedRun
	cleared   seqRange // the messages without tallies that the previous reading has found complete

	heldCount uint64 // the messages that were read after the cursor
	obstacle  stop   // why they are held
	isStuck   bool   // no later message can release them
}

// restart prepares for a new reader, after the verdict reread.
func (r *reading) restart() { *r = reading{cursor: r.cursor, cleared: r.cleared} }

// judge decides about the stream's next message, and moves the cursor accordingly.
func (r *reading) judge(m memory, msg message) verdict {
	isOfOtherLog := r.LogID != "" && msg.logID != r.LogID
	switch {
	case msg.logID == "":
		return r.passForeign(msg)
	case r.isStuck:
		return r.hold(msg, r.obstacle.State)
	case r.untallied.hasNewEvents() && (msg.hasTally || isOfOtherLog):
		return r.endUntalliedRun(msg)
	case isOfOtherLog:
		r.isStuck = true
		return r.hold(msg, OtherLog)
	case !msg.hasTally:
		return r.judgeUntallied(m, msg)
	}

	if r.mayStartAt(msg.seq) || (r.Start.NeedsAll && msg.before.Count == 0) {
		r.startAt(m, msg.before)
	}
	if msg.seq != r.ahead.seq+1 { // The stream has dropped the held messages.
		r.ahead = lookahead{}
	}
	isSettled := msg.before == r.Latest || m.isSettled(msg.before)
	if len(r.ahead.held) > 0 || !isSettled {
		return r.lookAhead(m, msg)
	}

	r.advance(msg)
	m.settle(r.Latest)
	if m.addID(msg.eventID) {
		return take
	}
	return pass
}

// lookAhead handles a message whose tally is not settled, or that follows such a message.
func (r *reading) lookAhead(m memory, msg message) verdict {
	switch r.ahead.add(m, msg, r.Latest) {
	case pass:
		r.advance(msg)
		return pass
	case reread:
		return reread
	}
	return r.hold(msg, Gap)
}

// passForeign ignores a message that no relay has written. If it is a damaged event, the next tally shows that.
func (r *reading) passForeign(msg message) verdict {
	if msg.seq == r.ahead.seq+1 {
		r.ahead.seq++
	}
	if r.Start.IsFixed && msg.seq == r.Seq+1 {
		r.Seq, r.EventID = msg.seq, ""
	}
	return pass
}

// advance moves the cursor past a message that has a tally.
func (r *reading) advance(msg message) {
	r.Latest, r.Start = msg.after(), start{}
	r.moveTo(msg)
	r.restart()
}

// hold counts a message that must wait. The first such message gives the reason, unless it only lacks a tally.
func (r *reading) hold(msg message, state State) verdict {
	if r.heldCount == 0 || (r.obstacle.State == NoTally && state != NoTally) {
		r.obstacle = stop{State: state, Seq: msg.seq, LogID: msg.logID, Earlier: msg.before.Count}
	}
	r.heldCount++
	r.obstacle.LastSeq = msg.seq
	return hold
}

// reachEnd records that the stream has no more messages. The held ones then mean a stop.
func (r *reading) reachEnd() {
	if r.heldCount > 0 {
		r.Stop = r.obstacle
	}
}
