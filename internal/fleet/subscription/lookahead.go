package subscription

import (
	"slices"
	"strings"

	"outlog/internal/base/tally"
)

// lookahead finds the way back to a settled tally, in an unbroken run of messages. A rebuilt stream needs
// that, because it begins anywhere, and has its timers in other places. No event is stored meanwhile.
type lookahead struct {
	seq      uint64      // of the last message
	after    tally.Tally // the source's tally with that message
	held     []heldEvent // the events whose ids are new
	total    tally.Tally // of the held events
	isBroken bool
}

type heldEvent struct {
	id          string
	before      tally.Tally // of its message
	totalBefore tally.Tally // lookahead.total without it
}

// maxHeld limits a lookahead to about 10 MB. Dropping a held event can cause a stop, but no loss.
const maxHeld = 1 << 17

// add extends the run by a message, and returns pass, hold or reread. latest is the tally at the cursor.
//
// Suppose that the source's tally without held[i:] is settled. Then held[:i] are in that set, so they were
// skipped on purpose. And the tally before held[i] differs from it only by remembered ids, so it is settled.
func (a *lookahead) add(m memory, msg message, latest tally.Tally) verdict {
	a.isBroken = a.isBroken || (len(a.held) > 0 && msg.before != a.after)
	a.seq, a.after = msg.seq, msg.after()
	if a.isBroken {
		return hold
	}

	if len(a.held) == maxHeld {
		a.held = slices.Delete(a.held, 0, maxHeld/4)
	}
	if !m.hasID(msg.eventID) {
		a.held = append(a.held, heldEvent{id: strings.Clone(msg.eventID), before: msg.before, totalBefore: a.total})
		a.total = a.total.Plus(tally.Of(msg.eventID))
	}

	if m.isSettled(a.after) {
		for _, skipped := range a.held {
			m.addID(skipped.id)
		}
		return pass
	}

	// Any i would be sound. These two are likely: all are new, or as many as the source is ahead.
	heldCount := int64(len(a.held))
	for _, i := range []int64{0, heldCount - (a.after.Count - latest.Count)} {
		if i < 0 || i >= heldCount {
			continue
		}
		unread := a.total.Minus(a.held[i].totalBefore)
		if m.isSettled(a.after.Minus(unread)) {
			m.settle(a.held[i].before)
			return reread
		}
	}
	return hold
}
