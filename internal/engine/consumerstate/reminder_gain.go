package consumerstate

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// Deployment describes the configuration with which a target starts or is reloaded.
type Deployment struct {
	Targets TargetTypes
	At      time.Time // when it took effect

	// These two matter only for a new target.
	HasDefaultStart bool // no `from`
	IsFirstTarget   bool // no target in the log before this deployment
}

// Gain is what a target gets because it is new or has new types: the pending reminders of those types, and
// the later events of their aggregates. Other targets keep their own deliveries.
type Gain struct {
	// Reminders counts those that the target will send. Overtaken counts those that it sets aside,
	// because it has sent a newer event of their aggregate, or because they are disputed.
	Reminders, Overtaken int64

	target        string
	deployment    Deployment
	stored        TargetTypes
	states        stateReader
	dueAfter      int64         // Unix microseconds; earlier reminders are overdue
	events        []gainedEvent // in log order
	lastHistoryID int64         // when the search began
	predecessors  map[string]bool
}

type gainedEvent struct {
	reminder
	isFirst       bool // among the gained events of its aggregate
	needsDecision bool // overtaken or disputed, and so set aside
	isWithdrawn   bool
	wasCleanedUp  bool // at this target
}

// HasNewTypes reports whether a target's patterns may match a type that it did not take so far.
func (d Deployment) HasNewTypes(target string, stored TargetTypes) bool {
	patterns := d.Targets[target]
	if len(patterns) == 0 {
		patterns = []string{"*"}
	}
	return slices.ContainsFunc(patterns, func(pattern string) bool { return !stored.takes(target, pattern) })
}

// FindGain returns what a target gains in a deployment, and changes nothing. inFlight has the ids of the
// events that the target is sending. If the target has new types, FindGain reads the whole log, so call it
// outside of a transaction.
func FindGain(ctx context.Context, q store.Querier, target string, d Deployment, inFlight []string) (g *Gain, err error) {
	g = &Gain{target: target, deployment: d, dueAfter: d.At.UnixMicro(), predecessors: map[string]bool{}}
	if g.stored, err = StoredTypes(ctx, q); err != nil {
		return nil, err
	}
	if !d.HasNewTypes(target, g.stored) {
		return g, nil
	}
	if g.states, err = newStateReader(ctx, q, d.At); err != nil {
		return nil, err
	}
	if d.IsFirstTarget && g.states.lastRemovalAt > 0 { // It continues where the removed targets stopped.
		g.dueAfter = min(g.dueAfter, g.states.lastRemovalAt)
	}
	for other := range g.stored {
		if g.takesOverFrom(other) {
			g.predecessors[other] = true
		}
	}
	return g, g.search(ctx, q, inFlight)
}

// takesOverFrom reports whether the target gains a type that another target has lost. That makes the other
// one a predecessor even if no reminder exists yet, because a removed target keeps collecting them.
func (g *Gain) takesOverFrom(other string) bool {
	patterns := slices.Concat(g.stored[other], g.deployment.Targets[g.target])
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		return g.isNewType(pattern) && g.stored.takes(other, pattern) && !g.deployment.Targets.takes(other, pattern)
	})
}

// search fills in the events. It decides on a reminder at once, unless its aggregate has later events.
func (g *Gain) search(ctx context.Context, q store.Querier, inFlight []string) error {
	cursor, hasCursor, err := g.readCursor(ctx, q)
	if err != nil {
		return err
	}

	err = q.QueryRowContext(ctx, `SELECT coalesce(max(id), 0) FROM outlog_attempts`).Scan(&g.lastHistoryID)
	if err != nil {
		return err
	}

	firstPending := map[outbox.Aggregate]reminder{}
	err = g.states.scanReminders(ctx, q, 0, g.isNewType, func(event reminder, states statesByTarget) {
		for other := range states {
			if g.isPredecessor(other, event) {
				g.predecessors[other] = true
			}
		}

		isPending, isWithdrawn := g.isPending(event, states), g.isWithdrawn(event, states)
		if (!isPending || isWithdrawn) && g.isDisputed(event, states) {
			g.add(gainedEvent{reminder: event, needsDecision: true}, states)
			return
		}
		if !isPending {
			return
		}
		if isWithdrawn {
			if hasCursor && event.position > cursor { // The target would read it, so Store cancels it.
				g.add(gainedEvent{reminder: event, isWithdrawn: true}, states)
			}
			return
		}

		if _, hasEarlier := firstPending[event.aggregate]; hasEarlier {
			return
		}
		if event.isLast {
			g.add(gainedEvent{reminder: event, isFirst: true}, states)
		} else {
			firstPending[event.aggregate] = event
		}
	})
	if err != nil {
		return err
	}

	inLogOrder := func(a, b reminder) int { return cmp.Compare(a.position, b.position) }
	for firsts := range slices.Chunk(slices.SortedFunc(maps.Values(firstPending), inLogOrder), eventsPerTransaction) {
		if err := g.addAggregates(ctx, q, firsts, inFlight); err != nil {
			return err
		}
	}
	slices.SortFunc(g.events, func(a, b gainedEvent) int { return inLogOrder(a.reminder, b.reminder) })
	return nil
}

func (g *Gain) readCursor(ctx context.Context, q store.Querier) (cursor int64, found bool, err error) {
	found, err = store.Found(q.QueryRowContext(ctx, `SELECT position FROM outlog_consumers WHERE name = ?`, g.target), &cursor)
	return cursor, found, err
}

func (g *Gain) isNewType(eventType string) bool {
	return g.deployment.Targets.takes(g.target, eventType) && !g.stored.takes(g.target, eventType)
}

// isPending reports whether a reminder is still to happen. An overdue one is pending while some target
// waits to send it, and no other has sent it in its place. Otherwise a rename would lose
// the reminders of its own restart.
func (g *Gain) isPending(event reminder, states statesByTarget) bool {
	if event.dueAt == 0 {
		return false
	}
	if event.dueAt > g.dueAfter {
		return true
	}

	for holder, state := range states {
		isAwaited := state.isUnsent() || (state == stateAbandoned && g.deployment.IsFirstTarget)
		if isAwaited && !g.wasSentFor(holder, event, states) {
			return true
		}
	}
	return false
}

// peerGrace is how long a predecessor's overdue reminder stays pending although a peer has sent it. The peer
// may only have been quicker. But it may also have replaced the predecessor long ago, and a new target must
// not get all reminders since.
const peerGrace = time.Hour

// wasSentFor reports whether another target has sent an overdue reminder in the place of holder.
func (g *Gain) wasSentFor(holder string, event reminder, states statesByTarget) bool {
	// A failure shows that holder was still in use at the due time.
	wasInUse := states[holder] == stateFailing || event.dueAt > g.dueAfter-peerGrace.Microseconds()
	ignoresPeers := g.isPredecessor(holder, event) && wasInUse
	for sender, state := range states {
		isSuccessor := g.states.successors[successorPair{successor: sender, predecessor: holder}]
		if state == stateSent && (isSuccessor || !ignoresPeers) {
			return true
		}
	}
	return false
}

// isPredecessor reports whether a target that has had an event no longer takes its type.
func (g *Gain) isPredecessor(target string, event reminder) bool {
	return !g.deployment.Targets.takes(target, event.eventType)
}

// isWithdrawn reports whether an operator's decision keeps an event from the target. A decision holds if it
// was made at this target, at a predecessor (which no longer takes the type), or at all targets. Discarding
// the set-aside copy of a reminder that has moved to another target is no such decision.
func (g *Gain) isWithdrawn(event reminder, states statesByTarget) bool {
	var hasEnded, isAwaited, isAwaitedByPredecessor bool
	for target, state := range states {
		isPredecessor := g.isPredecessor(target, event)
		switch {
		case state.isUnsent() && isPredecessor && g.wasEndedFor(target, states):
			continue // This is only a copy for a rollback.
		case state.isUnsent():
			isAwaited = true
			isAwaitedByPredecessor = isAwaitedByPredecessor || isPredecessor
		case state == stateAbandoned && g.deployment.IsFirstTarget:
			isAwaited = true
		case state == stateSentSince && isPredecessor:
			return true
		case state == stateCancelled, state == stateSent:
			if isPredecessor || target == g.target {
				return true
			}
			hasEnded = true
		case state == stateCleanedUp:
			hasEnded = true
		}
	}

	if states[g.target] == stateCleanedUp {
		return !isAwaitedByPredecessor
	}
	return hasEnded && !isAwaited
}

// wasEndedFor reports whether a predecessor or successor of holder has sent or cancelled an event.
func (g *Gain) wasEndedFor(holder string, states statesByTarget) bool {
	for target, state := range states {
		hasEnded := state == stateCancelled || state == stateSent || state == stateSentSince
		if hasEnded && g.states.areRelated(target, holder) {
			return true
		}
	}
	return false
}

// isDisputed reports whether a predecessor still awaits an event that only unrelated targets have sent or
// cancelled, as after a discard at sms but not at mail. Only an operator knows which of them the target replaces.
func (g *Gain) isDisputed(event reminder, states statesByTarget) bool {
	for target, state := range states {
		if state.isUnsent() && g.isPredecessor(target, event) && !g.wasEndedFor(target, states) {
			return true
		}
	}
	return false
}

// selectWithLaterEvents selects the events at the positions ?1, and the later events of their aggregates.
const selectWithLaterEvents = `
	WITH RECURSIVE later (position, first) AS (
		SELECT a.last_position, o.position
		FROM json_each(?1) j
		CROSS JOIN outbox o ON o.position = j.value
		CROSS JOIN outlog_aggregates a USING (aggregate_type, aggregate_id)
		WHERE a.last_position > o.position
		UNION ALL
		SELECT o.previous_position, first FROM later CROSS JOIN outbox o USING (position)
		WHERE o.previous_position > first AND o.previous_position < o.position)
	SELECT ` + reminderColumns + ` FROM outbox o
	WHERE o.position IN (SELECT position FROM later UNION ALL SELECT value FROM json_each(?1))
		AND NOT ` + parked.IsSuperseded + `
	ORDER BY o.position`

// addAggregates adds the gained events of some aggregates, given the first pending reminder of each.
func (g *Gain) addAggregates(ctx context.Context, q store.Querier, firsts []reminder, inFlight []string) error {
	positions, _ := json.Marshal(positionsOf(firsts)) // Numbers always encode.
	events, err := store.All(ctx, q, scanReminder, selectWithLaterEvents, string(positions))
	if err != nil {
		return err
	}
	states, err := g.states.read(ctx, q, events)
	if err != nil {
		return err
	}

	_, hasRun := g.stored[g.target]
	lastSent := map[outbox.Aggregate]int64{}
	for i, event := range events {
		state := states[i][g.target]
		if hasRun && (state == stateSent || state == stateSentSince || slices.Contains(inFlight, event.eventID)) {
			lastSent[event.aggregate] = event.position
		}
	}

	hasReminder := map[outbox.Aggregate]bool{}
	for i, event := range events {
		isOvertaken := event.position < lastSent[event.aggregate]
		isWanted := g.isPending(event, states[i]) || hasReminder[event.aggregate]
		if !isWanted || !g.isNewType(event.eventType) || g.isWithdrawn(event, states[i]) {
			continue
		}

		g.add(gainedEvent{reminder: event, isFirst: !hasReminder[event.aggregate], needsDecision: isOvertaken}, states[i])
		hasReminder[event.aggregate] = !isOvertaken
	}
	return nil
}

// add adds an event, unless the target has parked or finished it.
func (g *Gain) add(event gainedEvent, states statesByTarget) {
	own := states[g.target]
	if own != "" && own != stateCleanedUp && own != stateAbandoned {
		return
	}

	event.wasCleanedUp = own == stateCleanedUp
	g.events = append(g.events, event)
	if event.needsDecision {
		g.Overtaken++
	} else if event.dueAt != 0 && !event.isWithdrawn {
		g.Reminders++
	}
}

// Includes reports whether a new target gains the event at a position.
func (g *Gain) Includes(position int64) bool {
	_, found := slices.BinarySearchFunc(g.events, position, func(event gainedEvent, position int64) int {
		return cmp.Compare(event.position, position)
	})
	return found
}
