package node_test

import (
	"cmp"
	"database/sql"
	"fmt"
	"maps"
	"slices"

	"github.com/stretchr/testify/require"

	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/deploy"
	"outlog/store"
)

// This file compares a plan with the tables before and after its release. It does not use the planner's own states.

// storedDelivery identifies an event at a consumer, by the consumer's first name.
type storedDelivery struct {
	consumer, eventType string
	position            int64
}

// storedStates has "queued", "unread", "left out", "dead" or "dead " and a cause. It lacks all other deliveries.
type storedStates map[storedDelivery]string

func (r *rig) readStates() storedStates {
	query := `
		SELECT c.names ->> 0, o.type, o.position, CASE
			WHEN k.state = 'dead' THEN trim('dead ' || k.set_aside)
			WHEN k.state IS NOT NULL THEN 'queued'
			WHEN i.applied_at = -1 THEN 'left out'
			WHEN i.applied_at IS NULL AND o.position > c.position AND ` + consumerstate.RoutesEvent("o", "c.types") + ` THEN 'unread'
			ELSE '' END
		FROM outlog_consumers c CROSS JOIN outbox o
		LEFT JOIN outlog_parked k ON k.consumer = c.name AND k.event_id = o.event_id
		LEFT JOIN outlog_inbox i ON i.consumer = c.name AND i.event_id = o.event_id`

	states := storedStates{}
	_, err := store.All(r.Context(), r.Store().Reader(), func(rows *sql.Rows, d *storedDelivery) error {
		var state string
		err := rows.Scan(&d.consumer, &d.eventType, &d.position, &state)
		if state != "" {
			states[*d] = state
		}
		return err
	}, query)
	require.NoError(r, err)
	return states
}

// requirePlanIsApplied stores the prepared release with a kill after some commits. It requires that nothing has
// changed, or that the release can be finished and then has exactly its planned effects. workOf is the
// author's knowledge of what a consumer does with a type.
func (r *rig) requirePlanIsApplied(commits int64, workOf func(consumer, eventType string) string) {
	releases := r.Engine().Releases()
	plan, err := releases.Preview(r.Context(), r.members)
	require.NoError(r, err)
	before := r.readStates()
	basis, err := consumerstate.ReadBasis(r.Context(), r.Store().Reader())
	require.NoError(r, err)

	if !r.storeUntilKilled(commits) {
		basisAfter, err := consumerstate.ReadBasis(r.Context(), r.Store().Reader())
		require.NoError(r, err)
		require.Equal(r, basis, basisAfter)
		require.Equal(r, before, r.readStates())
		return
	}

	r.stop()
	require.NoError(r, r.Engine().Releases().Finish(r.Context()))
	consumers, err := consumerstate.ReadAll(r.Context(), r.Store().Reader())
	require.NoError(r, err)
	workAt := func(d storedDelivery) (work string) {
		i := slices.IndexFunc(consumers, func(c consumerstate.Stored) bool { return c.Names[0] == d.consumer })
		for _, name := range consumers[i].Names {
			work = cmp.Or(work, workOf(name, d.eventType))
		}
		return work
	}

	// A missing consumer's cursor stays behind events that others hand over among themselves.
	after := r.readStates()
	for _, c := range consumers {
		isInRelease, err := consumerstate.IsInRelease(r.Context(), r.Store().Reader(), c.Name)
		require.NoError(r, err)
		if !isInRelease {
			maps.DeleteFunc(after, func(d storedDelivery, state string) bool { return d.consumer == c.Names[0] && state == "unread" })
		}
	}
	require.Equal(r, r.countPlanned(plan.Effects()), countApplied(before, after, workAt), "%v", plan.Effects())
}

// effectCounts has the number of events by "CONSUMER TYPE KIND".
type effectCounts map[string]int64

func (c effectCounts) add(consumer, eventType string, kind deploy.Kind, events int64) {
	c[fmt.Sprint(consumer, " ", eventType, " ", kind)] += events
}

// countPlanned counts the effects that give a consumer events, or take them out of its queue.
func (r *rig) countPlanned(effects []deploy.Effect) effectCounts {
	kinds := []deploy.Kind{deploy.SetAside, deploy.Runs, deploy.Moved, deploy.MovedDead, deploy.Missed, deploy.Repeated, deploy.Overtaken}

	counts := effectCounts{}
	for _, e := range effects {
		if slices.Contains(kinds, e.Kind) {
			stored, _, err := consumerstate.Read(r.Context(), r.Store().Reader(), e.Consumer)
			require.NoError(r, err)
			counts.add(stored.Names[0], e.Type, e.Kind, e.Events)
		}
	}
	return counts
}

func countApplied(before, after storedStates, workAt func(storedDelivery) string) effectCounts {
	counts := effectCounts{}
	for d, state := range after {
		if kind := appliedKind(before[d], state, handedOverStates(before, after, d, workAt)); kind != "" {
			counts.add(d.consumer, d.eventType, kind, 1)
		}
	}
	return counts
}

// handedOverStates returns the earlier states of an event at the other consumers with the same work that no longer
// owe it.
func handedOverStates(before, after storedStates, d storedDelivery, workAt func(storedDelivery) string) (states []string) {
	for other, state := range before {
		isElsewhere := other.position == d.position && other.consumer != d.consumer
		if isElsewhere && state != "left out" && after[other] == "left out" && workAt(other) == workAt(d) {
			states = append(states, state)
		}
	}
	return states
}

// appliedKind returns the effect that explains a change of state, or "".
func appliedKind(before, after string, handedOver []string) deploy.Kind {
	wasHandedOver := func(states ...string) bool {
		return slices.ContainsFunc(handedOver, func(state string) bool { return slices.Contains(states, state) })
	}

	if after == "queued" || after == "unread" {
		if before != "queued" && wasHandedOver("queued", "unread", "dead route removed") {
			return deploy.Moved
		}
		if before == "dead route removed" {
			return deploy.Runs
		}
		return ""
	}
	if after == before || after == "left out" {
		return ""
	}
	if after != "dead route removed" && wasHandedOver(after) {
		return deploy.MovedDead
	}

	return map[string]deploy.Kind{
		"dead":                    "dead for no reason",
		"dead route removed":      deploy.SetAside,
		"dead route absent":       deploy.Missed,
		"dead finished elsewhere": deploy.Repeated,
		"dead overtaken":          deploy.Overtaken,
	}[after]
}
