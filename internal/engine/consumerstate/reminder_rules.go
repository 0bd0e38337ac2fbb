package consumerstate

import "slices"

// A reminder is an event with a not_before. It belongs to its due time, and not to its position, so a cursor
// cannot decide which target gets it. When the targets change, the manual's four rules do:
//
//  1. A target with `formerly: OLD` is the same target. It is renamed first (RenameTarget), so the other
//     rules see no change.
//  2. A target that is new or gains a type gets that type's reminders that are not yet due, superseded or
//     cancelled.
//  3. If another target loses the type in the same change, its unsent overdue reminders pass on too, once no
//     attempt is running. PlanHandovers finds such pairs of targets.
//  4. Reminders that no target has taken over make health warn. CountLeftReminders counts those that are in no
//     handover.
//
// decide, in this file, is the only function that says whether a target gets a reminder.

// verdict is what a target does with an event of a type that it gains.
type verdict string

const (
	take     verdict = "take"     // send it
	ask      verdict = "ask"      // set it aside until an operator decides
	ignore   verdict = "ignore"   // treat it like any other earlier event
	withdraw verdict = "withdraw" // do not send it, even if the cursor has yet to reach it
	leave    verdict = "leave"    // except it from the handover, so that rule 4 reports a failure
)

// reminderFacts is all that decide knows about a reminder that is not superseded, or an event behind one.
type reminderFacts struct {
	isAhead          bool // not due at the change, stored after it, or behind an event that the target takes
	isOvertaken      bool // older than an event of its aggregate that the target has sent
	isAwaited        bool // unsent at a target that has not handed it over
	isLossUnrecorded bool // see lostUnrecorded

	own      reminderState
	atLosing stateList // at the targets that lose the type in this change
	atFormer stateList // at all targets that no longer take the type
	atAny    stateList
}

type stateList []reminderState

func (l stateList) has(states ...reminderState) bool {
	return slices.ContainsFunc(l, func(state reminderState) bool { return slices.Contains(states, state) })
}

// decide applies rules 2 and 3 to one event. Where the facts contradict each other, it asks the operator.
func decide(f reminderFacts) verdict {
	// Rule 3: what a losing target has not sent passes on, whether it is due or not.
	if f.atLosing.has(stateInFlight) {
		return leave
	}
	if f.atLosing.has(stateUnsent) {
		losersDisagree := f.atLosing.has(stateSent, stateSentEarly, stateCancelled, stateCleanedUp)
		mayHaveLeftLongAgo := f.isLossUnrecorded && f.atAny.has(stateSent, stateSentEarly)
		if losersDisagree || mayHaveLeftLongAgo || f.isOvertaken {
			return ask
		}
		return take
	}

	// What a former target of the type has sent or cancelled is finished.
	if f.atFormer.has(stateSent, stateSentEarly, stateCancelled) || f.atLosing.has(stateCleanedUp) {
		return withdraw
	}

	// A dead letter stays with its target, also once an operator has retried it.
	if !f.isAhead && f.atLosing.has(stateDead) {
		return leave
	}

	// Rule 2: the reminder must be neither due nor cancelled. A cancellation at some other target concerns
	// only that target, as long as a third one still awaits the reminder.
	if !f.isAhead || f.own == stateCleanedUp {
		return ignore
	}
	if !f.isAwaited && f.atAny.has(stateSentEarly, stateCancelled, stateCleanedUp) {
		return withdraw
	}
	mayBeCancelled := !f.isAwaited && f.atAny.has(stateMaybeSkipped)
	if mayBeCancelled || f.atLosing.has(stateDead) || f.isOvertaken {
		return ask
	}
	return take
}
