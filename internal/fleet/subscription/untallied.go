package subscription

import "outlog/internal/base/tally"

// A source before 0.9 publishes no tallies. Its messages stay on the stream after an upgrade, and a rollback
// adds more. They wait until a message with a tally follows, and are then read again. That tally must be the
// cursor's plus their events, unless the subscription is about to start and so needs nothing before them.

// seqRange is a range of sequences, including both ends.
type seqRange struct{ first, last uint64 }

// untalliedRun is a run of messages without tallies that wait.
type untalliedRun struct {
	seqRange
	unread tally.Tally // of the events whose ids are new
}

func (u untalliedRun) hasNewEvents() bool { return u.unread.Count > 0 }

// judgeUntallied decides about a message without a tally.
func (r *reading) judgeUntallied(m memory, msg message) verdict {
	isNext := msg.seq == r.cleared.first || r.mayStartAt(msg.seq)
	if isNext && msg.seq <= r.cleared.last && r.heldCount == 0 {
		return r.passCleared(m, msg)
	}

	if r.untallied.first == 0 {
		r.untallied.first = msg.seq
	}
	r.untallied.last = msg.seq
	if !m.hasID(msg.eventID) {
		r.untallied.unread = r.untallied.unread.Plus(tally.Of(msg.eventID))
	}
	return r.hold(msg, NoTally)
}

// endUntalliedRun decides about the waiting messages, given the first later one that has a tally or another log.
func (r *reading) endUntalliedRun(msg message) verdict {
	run := r.untallied
	if r.Start.Cause == atFirstEvent && msg.hasTally && msg.before.Count == run.unread.Count {
		r.Start.Cause = atBeginning // The run has the source's first event.
	}

	isComplete := r.mayStartAt(run.first) || msg.before == r.Latest.Plus(run.unread)
	if isComplete && r.obstacle.State == NoTally {
		r.cleared = run.seqRange
		return reread
	}

	r.isStuck, r.obstacle.State = true, Gap
	return r.hold(msg, Gap)
}

// passCleared moves the cursor past a message of a complete run.
func (r *reading) passCleared(m memory, msg message) verdict {
	r.cleared.first = msg.seq + 1
	r.Start.IsFixed = r.isStarting() // From here on, a start may skip nothing.
	r.moveTo(msg)

	if !m.addID(msg.eventID) {
		return pass
	}
	r.Latest = r.Latest.Plus(tally.Of(msg.eventID))
	m.settle(r.Latest)
	return take
}
