package model

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/node"
	"outlog/outbox"
)

// look compares what outlog says with what has happened.
func (w *world) look(isSettled bool) {
	w.say("look")
	for _, name := range w.release.names() {
		var events []*fact
		w.each(name, func(e *fact) { events = append(events, e) })
		for _, e := range events {
			if e.work != "job" {
				w.lookAt(name, e, isSettled)
			}
		}
	}
}

func (w *world) lookAt(name string, e *fact, isSettled bool) {
	var position int64
	w.locked(func() { position = e.position })
	if _, err := w.node.Log().Get(w.ctx, e.id); err != nil && position > 0 {
		return // It is pruned.
	}
	ctx, cancel := context.WithTimeout(w.ctx, time.Microsecond)
	defer cancel()
	isAwaited := !isSettled && w.node.WaitApplied(ctx, name, position) == nil
	outcomes, err := consumer.Outcomes(w.ctx, w.node.Store().Reader(), e.id, position, e.work)
	if errors.Is(err, outbox.ErrPruned) {
		return // It is a reminder. If it is still owed, the end reports it as lost.
	}
	require.NoError(w.t, err)
	w.readRecords(w.ctx, w.node.Store().Reader())
	i := slices.IndexFunc(outcomes, func(o consumer.Outcome) bool { return o.Name == name })
	if i < 0 {
		w.locked(func() { w.violate("Outcomes lacks a consumer", nil, name, outcomes) })
		return
	}
	state := outcomes[i].State
	if state == "parked" {
		state = outcomes[i].Parked.State
	}

	w.locked(func() {
		isOwed := e.isOpen() && !e.mayBeLost
		switch {
		case position == 0:
			if isOwed && e.position == 0 && (isAwaited || state != "pending") {
				w.violate("a waiting reminder counts as finished", nil, e, state)
			}
		case isOwed && isAwaited:
			w.violate("WaitApplied is early", e, state)
		case isOwed && slices.Contains([]string{"applied", "discarded"}, state), e.withdrawn != "" && state == "applied":
			w.violate("unhandled event is shown as "+state, e, e.withdrawn)
		case isOwed && slices.Contains([]string{"skipped", "passed_over"}, state):
			w.violate("waiting event is shown as "+state, e)
		case e.doneBy != "" && (state == "dead" || state == "discarded"):
			w.violate("handled event is shown as "+state, e)
		case isSettled && e.doneBy == name && state != "applied":
			w.violate("handled event is shown as "+state, e)
		}
	})
}

// finish repairs everything as an operator would, and checks that nothing is missing.
func (w *world) finish() {
	w.step("sleep 0s")
	repairedAt := time.Now()
	w.say("--- the end: all routes return, handlers succeed, and the operator retries")
	for _, work := range works {
		if w.node != nil && w.lastOwner[work] != "" {
			w.change("add", work, "")
		}
	}
	if w.node == nil {
		return
	}
	w.locked(func() {
		w.jobPlan, w.lastCall = nil, time.Now()
		for _, e := range w.events {
			e.plan = nil
		}
	})
	time.Sleep(2 * time.Second) // Status shows a pause at the consumer's next poll.
	for _, status := range w.node.Status().Consumers {
		isPaused := slices.Contains(slices.Collect(maps.Values(w.paused)), status.Name)
		if isPaused && !status.Paused {
			w.locked(func() { w.violate("a pause is not shown", nil, status.Name) })
		}
		if isPaused || status.Paused {
			w.resume(status.Name)
		}
	}

	// Once nothing happens any more, a bulk retry follows, and then one of each event that is left.
	for round, retries := 0, 0; round < 400 && retries < 4; round++ {
		w.observe()
		if w.awaitsNothing() || w.isQuiet() {
			if retries++; !w.retryWhatIsLeft() {
				break
			}
		}
		time.Sleep(4 * time.Second)
	}
	time.Sleep(5 * time.Second)
	for deadline := time.Now().Add(3 * wait); w.release.owners["job"] != "" && !w.hasJobRunSince(repairedAt); time.Sleep(4 * time.Second) {
		if time.Now().After(deadline) {
			w.locked(func() { w.violate("the job has stopped", nil) })
			break
		}
	}

	w.observe()
	w.look(true /* isSettled */)
	rows := map[string]int{}
	for _, r := range w.readRecords(w.ctx, w.node.Store().Reader()) {
		if r.what != "unpaid" {
			rows[r.id]++
		}
	}
	w.locked(func() {
		isBroken := map[string]bool{} // One violation is enough for an aggregate.
		for _, e := range w.events {
			isBroken[e.aggregate] = isBroken[e.aggregate] || slices.Contains(e.trail, "reported")
			switch {
			case w.release.owners[e.work] == "", isBroken[e.aggregate]:
			case e.isOpen() && !e.mayBeLost && (e.work != "job" || !w.mayBeLeftOut(e, w.options["expires"])):
				w.violate("lost", e)
			case e.work == "job" && e.isOpen() && e.hasFailed && !e.wasDead && !e.wasHandledByOperator():
				w.violate("OnDead has not run for a failed run", e)
			case (e.work == "book" || e.work == "pay" || e.work == "job") && e.doneBy != "" && rows[e.id] != 1:
				w.violate("wrong number of rows", e, rows[e.id])
			}
		}
	})
}

// retryWhatIsLeft reports whether any event has failed.
func (w *world) retryWhatIsLeft() (found bool) {
	for _, name := range w.release.names() {
		failures := slices.DeleteFunc(w.failures(name), func(f admin.DeadLetter) bool { return f.Type == "job" && f.Retrying })
		var reasons []node.Reason
		if len(failures) > 0 {
			reasons = w.node.Health(w.ctx)
		}
		for i, f := range failures {
			if w.hasRetriedAll[name] {
				w.retry(admin.Selector{Consumer: name, EventID: f.EventID})
			} else if i == 0 {
				w.retry(admin.Selector{Consumer: name})
			}
			found = true
		}
		isDead := func(f admin.DeadLetter) bool { return !f.Retrying }
		if slices.ContainsFunc(failures, isDead) && !slices.ContainsFunc(reasons, func(r node.Reason) bool { return strings.HasSuffix(r.Component, " "+name) }) {
			w.locked(func() { w.violate("health hides a dead event", nil, name, reasons) })
		}
		w.hasRetriedAll[name] = true
	}
	return found
}

// awaitsNothing reports whether each event is finished, or is in the aggregate of a dead one.
func (w *world) awaitsNothing() (ok bool) {
	hasDead := map[string]bool{}
	for _, name := range w.release.names() {
		for _, f := range w.failures(name) {
			hasDead[name+f.AggregateID] = hasDead[name+f.AggregateID] || !f.Retrying
		}
	}
	w.locked(func() {
		ok = !slices.ContainsFunc(w.events, func(e *fact) bool {
			name := w.release.owners[e.work]
			return e.isRunning || e.isOpen() && e.work != "job" && name != "" && (e.position == 0 || !hasDead[name+e.aggregate])
		})
	})
	return ok
}

func (w *world) hasJobRunSince(since time.Time) (ok bool) {
	w.locked(func() { ok = !w.lastJob.Before(since) })
	return ok
}

// isQuiet reports whether no handler but the job's was called for longer than any wait.
func (w *world) isQuiet() (ok bool) {
	w.locked(func() { ok = time.Since(w.lastCall) > wait+6*time.Second })
	return ok
}
