package consumerstate

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDecide(t *testing.T) {
	cases := []struct {
		name                  string
		facts                 reminderFacts
		losing, former, peers stateList
		want                  verdict
	}{
		{name: "not yet due", facts: reminderFacts{isAhead: true}, want: take},
		{name: "overdue at a paused peer", peers: stateList{stateUnsent}, want: ignore},
		{name: "overdue at a target that left earlier", former: stateList{stateUnsent}, want: ignore},
		{name: "overdue at the losing target", losing: stateList{stateUnsent}, want: take},
		{name: "sent only by an audit log", losing: stateList{stateUnsent}, peers: stateList{stateSent}, want: take},
		{name: "sent by a peer since the change", facts: reminderFacts{isAhead: true}, peers: stateList{stateSent}, want: take},
		{name: "sent by the losing target", losing: stateList{stateSent}, want: withdraw},
		{name: "sent by one of two losing targets", losing: stateList{stateSent, stateUnsent}, want: ask},
		{name: "still in flight", losing: stateList{stateInFlight}, want: leave},
		{name: "a dead letter", losing: stateList{stateDead}, want: leave},
		{name: "set aside by the losing target", facts: reminderFacts{isAhead: true}, losing: stateList{stateDead}, want: ask},
		{name: "out of order", facts: reminderFacts{isAhead: true, isOvertaken: true}, want: ask},
		{name: "cancelled everywhere", facts: reminderFacts{isAhead: true}, peers: stateList{stateCancelled}, want: withdraw},
		{name: "perhaps skipped under 0.7", facts: reminderFacts{isAhead: true}, peers: stateList{stateMaybeSkipped}, want: ask},
		{
			name:  "cancelled at only one peer",
			facts: reminderFacts{isAhead: true, isAwaited: true},
			peers: stateList{stateCancelled, stateUnsent},
			want:  take,
		},
		{
			name:   "cancelled two renames ago, next to an audit log",
			facts:  reminderFacts{isAhead: true, isAwaited: true},
			former: stateList{stateCancelled},
			peers:  stateList{stateUnsent},
			want:   withdraw,
		},
		{
			name:   "sent by a peer before an upgrade",
			facts:  reminderFacts{isLossUnrecorded: true},
			losing: stateList{stateUnsent},
			peers:  stateList{stateSent},
			want:   ask,
		},
	}

	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			c.facts.atLosing = c.losing
			c.facts.atFormer = slices.Concat(c.losing, c.former)
			c.facts.atAny = slices.Concat(c.losing, c.former, c.peers)

			require.Equal(t, c.want, decide(c.facts))
		})
	}
}
