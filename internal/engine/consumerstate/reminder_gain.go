package consumerstate

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// Gain is what a target gets because it is new or has new types: reminders of those types, and the later
// events of their aggregates. Other targets keep their own deliveries. This file gathers the facts for decide.
type Gain struct {
	Reminders   int64            // those that the target will send
	OverdueFrom map[string]int64 // those of Reminders that are due already, by old target
	Overtaken   int64            // those that it sets aside for an operator

	target     string
	deployment Deployment
	stored     TargetTypes
	handovers  Handovers
	incoming   []handover // the unfinished handovers to this target
	hasBegun   bool

	states        stateReader
	events        []gainedEvent // in log order
	kept          []int64       // the positions that stay with an old target
	lastHistoryID int64         // when the search began
}

type gainedEvent struct {
	reminder
	followsGained bool // behind an event of its aggregate that the target takes
	isOvertaken   bool // see reminderFacts

	verdict      verdict
	wasCleanedUp bool // at this target
}

// NewGain returns the gain of a target in a deployment, which is empty until Search is called. It returns nil
// if the target can gain nothing, as when it is new and reads the whole log anyway.
func NewGain(
	ctx context.Context, q store.Querier, target string, d Deployment, handovers Handovers, startsAtBeginning bool,
) (*Gain, error) {
	stored, err := StoredTypes(ctx, q)
	if err != nil {
		return nil, err
	}
	if _, hasRun := stored[target]; !hasRun && slices.Contains(d.WithOwnStart, target) {
		return nil, nil
	}

	g := &Gain{OverdueFrom: map[string]int64{}, target: target, deployment: d, stored: stored, handovers: handovers}
	for _, h := range handovers.list {
		if h.to == target && !h.isDone && d.Targets.takes(target, h.pattern) {
			g.incoming = append(g.incoming, h)
		}
	}
	if len(g.incoming) == 0 && !slices.ContainsFunc(d.Targets[target], g.isNewType) {
		return nil, nil
	}

	hasCursor, err := g.readIntent(ctx, q)
	if err != nil {
		return nil, err
	}
	if !hasCursor && startsAtBeginning {
		return nil, nil
	}
	return g, nil
}

// LosingTargets returns the targets whose overdue reminders pass to this one.
func (g *Gain) LosingTargets() (names []string) {
	for _, h := range g.incoming {
		if h.passesOverdue() {
			names = addSorted(names, h.from)
		}
	}
	return names
}

// HasInFlight reports whether a losing target is sending a reminder that it hands over.
func (g *Gain) HasInFlight(ctx context.Context, q store.Querier) (bool, error) {
	const query = `
		SELECT ` + reminderColumns + ` FROM outlog_consumers c
		CROSS JOIN outlog_parked k ON k.consumer = c.name AND ` + isInFlightSQL + `
		CROSS JOIN outbox o ON o.position = k.position
		WHERE c.name = ? AND ` + parked.HasNotBefore

	for _, h := range g.incoming {
		events, err := store.All(ctx, q, scanReminder, query, h.from)
		if err != nil {
			return false, err
		}
		if slices.ContainsFunc(events, h.includes) {
			return true, nil
		}
	}
	return false, nil
}

func (g *Gain) isNewType(eventType string) bool {
	return g.deployment.Targets.takes(g.target, eventType) && !g.stored.takes(g.target, eventType)
}

func (g *Gain) isOverdue(event reminder) bool { return event.dueAt <= g.deployment.At.UnixMicro() }

// concerns reports whether the change of targets concerns an event at all.
func (g *Gain) concerns(event gainedEvent) bool {
	if event.dueAt == 0 && !event.followsGained {
		return false
	}
	isHandedOver := slices.ContainsFunc(g.incoming, func(h handover) bool { return h.includes(event.reminder) })
	return isHandedOver || g.isAheadAndNew(event)
}

func (g *Gain) isAheadAndNew(event gainedEvent) bool {
	return g.isNewType(event.eventType) && (event.followsGained || !g.isOverdue(event.reminder))
}

func (g *Gain) factsOf(event gainedEvent, states statesByTarget) reminderFacts {
	facts := reminderFacts{isAhead: g.isAheadAndNew(event), isOvertaken: event.isOvertaken, own: states[g.target]}

	for _, h := range g.incoming {
		if !h.includes(event.reminder) {
			continue
		}
		if h.precedes(event.reminder) {
			facts.isAhead = true
		}
		if h.passesOverdue() {
			facts.atLosing = append(facts.atLosing, states[h.from])
		}
		if h.lost == lostUnrecorded {
			facts.isLossUnrecorded = true
		}
	}

	for target, state := range states {
		facts.atAny = append(facts.atAny, state)
		if !g.deployment.Targets.takes(target, event.eventType) {
			facts.atFormer = append(facts.atFormer, state)
		}
		if state == stateUnsent && !g.handovers.isRollbackCopy(target, event.reminder) {
			facts.isAwaited = true
		}
	}
	return facts
}

// Search finds the gained events, and changes nothing. inFlight has the ids of the events that the target is
// sending. Search reads the whole log, so call it outside of a transaction, and only once.
func (g *Gain) Search(ctx context.Context, q store.Querier, inFlight []string) (err error) {
	if g.states, err = newStateReader(ctx, q, g.handovers); err != nil {
		return err
	}
	err = q.QueryRowContext(ctx, `SELECT coalesce(max(id), 0) FROM outlog_attempts`).Scan(&g.lastHistoryID)
	if err != nil {
		return err
	}

	// A reminder is added at once, unless it has later events in its aggregate.
	firstPending := map[outbox.Aggregate]reminder{}
	isConcerned := func(found reminder) bool { return g.concerns(gainedEvent{reminder: found}) }
	err = g.states.scanReminders(ctx, q, 0, isConcerned, func(found reminder, states statesByTarget) {
		if _, hasEarlier := firstPending[found.aggregate]; hasEarlier {
			return
		}

		event := gainedEvent{reminder: found}
		event.verdict = decide(g.factsOf(event, states))
		if event.verdict == take && !event.isLast {
			firstPending[event.aggregate] = found
		} else {
			g.add(event, states)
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
	events, err := store.All(ctx, q, scanReminder, selectWithLaterEvents, jsonArray(positionsOf(firsts)))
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
		if hasRun && (state == stateSent || state == stateSentEarly || slices.Contains(inFlight, event.eventID)) {
			lastSent[event.aggregate] = event.position
		}
	}

	hasGained := map[outbox.Aggregate]bool{}
	for i, found := range events {
		event := gainedEvent{
			reminder:      found,
			followsGained: hasGained[found.aggregate],
			isOvertaken:   found.position < lastSent[found.aggregate],
		}
		if !g.concerns(event) {
			continue
		}

		event.verdict = decide(g.factsOf(event, states[i]))
		g.add(event, states[i])
		if event.verdict == take {
			hasGained[event.aggregate] = true
		}
	}
	return nil
}

// add notes a verdict for Store, unless the target has a delivery of its own for the event.
func (g *Gain) add(event gainedEvent, states statesByTarget) {
	own := states[g.target]
	hasOwnDelivery := own != "" && own != stateCleanedUp && own != stateMaybeSkipped
	if hasOwnDelivery || event.verdict == ignore {
		return
	}
	if event.verdict == leave {
		g.kept = append(g.kept, event.position)
		return
	}

	event.wasCleanedUp = own == stateCleanedUp
	g.events = append(g.events, event)
	g.count(event, states)
}

func (g *Gain) count(event gainedEvent, states statesByTarget) {
	if event.verdict == ask {
		g.Overtaken++
	}
	if event.verdict != take || event.dueAt == 0 {
		return
	}

	g.Reminders++
	index := slices.IndexFunc(g.incoming, func(h handover) bool {
		return h.includes(event.reminder) && states[h.from] == stateUnsent
	})
	if index >= 0 && g.isOverdue(event.reminder) {
		g.OverdueFrom[g.incoming[index].from]++
	}
}

// Includes reports whether a new target gains the event at a position.
func (g *Gain) Includes(position int64) bool {
	index, found := slices.BinarySearchFunc(g.events, position, func(event gainedEvent, position int64) int {
		return cmp.Compare(event.position, position)
	})
	return found && g.events[index].verdict != withdraw
}
