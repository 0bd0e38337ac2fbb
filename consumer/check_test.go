package consumer_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/store"
)

// TestCheckFindsDisagreement damages the bookkeeping in every way that the
// check knows.
func TestCheckFindsDisagreement(t *testing.T) {
	const park = `INSERT INTO outlog_parked
		(consumer, event_id, position, aggregate_type, aggregate_id, state, parked_at) `

	for name, tc := range map[string]struct{ damage, want string }{
		"inbox row gone": {
			damage: `DELETE FROM outlog_inbox WHERE position = 2`,
			want:   "neither applied nor parked",
		},
		"cursor too far": {
			damage: `UPDATE outlog_consumers SET position = 4`,
			want:   "neither applied nor parked",
		},
		"cursor back":   {damage: `UPDATE outlog_consumers SET position = 1`, want: "not yet there"},
		"consumer gone": {damage: `DELETE FROM outlog_consumers`, want: "not yet there"},
		"applied and parked": {
			damage: park + `SELECT 'c', event_id, position, 'order', 'x', 'dead', 0 FROM outbox WHERE position = 1`,
			want:   "both applied and parked",
		},
		"applied and running, without endings": {
			damage: `UPDATE outlog_consumers SET running = 1; ` +
				park + `SELECT 'c', event_id, position, 'order', 'x', 'running', 0 FROM outbox WHERE position = 1`,
			want: "both applied and parked",
		},
		"applied and running, with endings after a clean stop": {
			damage: `UPDATE outlog_consumers SET has_endings = 1; ` +
				park + `SELECT 'c', event_id, position, 'order', 'x', 'running', 0 FROM outbox WHERE position = 1`,
			want: "both applied and parked",
		},
		"applied and dead, with endings": {
			damage: `UPDATE outlog_consumers SET has_endings = 1, running = 1; ` +
				park + `SELECT 'c', event_id, position, 'order', 'x', 'dead', 0 FROM outbox WHERE position = 1`,
			want: "both applied and parked",
		},
		"overtaken, with endings": {
			damage: `UPDATE outlog_consumers SET has_endings = 1, running = 1; ` +
				park + `SELECT 'c', event_id, position, 'order', aggregate_id, 'running', 0 FROM outbox
				WHERE position = 1; DELETE FROM outlog_inbox WHERE position = 1`,
			want: "earlier event of its aggregate is parked",
		},
		"applied, not in log": {
			damage: `UPDATE outlog_inbox SET event_id = '` + strings.Repeat("0", 26) + `' WHERE position = 3`,
			want:   "position 3",
		},
		"parked, not in log": {
			damage: park + `VALUES ('c', 'x', 1, 'order', 'x', 'dead', 0)`,
			want:   "parked although it is not in the log",
		},
		"inbox trimmed, row above it gone": {
			damage: `UPDATE outlog_consumers SET inbox_through = 1; DELETE FROM outlog_inbox WHERE position <= 2`,
			want:   "position 2 is neither applied nor parked",
		},
		"inbox trimmed too far": {
			damage: `UPDATE outlog_consumers SET inbox_through = 4`,
			want:   "the consumer is not yet there",
		},
		"inbox trimmed over a parked event": {
			damage: `UPDATE outlog_consumers SET inbox_through = 3; DELETE FROM outlog_inbox; ` +
				park + `SELECT 'c', event_id, position, 'order', aggregate_id, 'dead', 0 FROM outbox WHERE position = 2`,
			want: "parked although the inbox is pruned there",
		},
		"blocked by nothing": {
			damage: park + `SELECT 'c', event_id, position, 'order', aggregate_id, 'blocked', 0 FROM outbox
				WHERE position = 1; DELETE FROM outlog_inbox WHERE position = 1`,
			want: "is blocked by no event",
		},
		"overtaken": {
			damage: park + `SELECT 'c', event_id, position, 'order', aggregate_id, 'dead', 0 FROM outbox
				WHERE position = 1; DELETE FROM outlog_inbox WHERE position = 1`,
			want: "earlier event of its aggregate is parked",
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newUnverifiedFixture(t, store.Options{Path: emptyDB(t)})
			defer f.db.Close()
			f.appendPlaced("a", "b", "a")
			c, stop := f.run(unavailableSource{}, recordingOptions("c"))
			require.NoError(t, f.waitApplied(c, 3))
			stop()
			f.appendPlaced("d")

			f.exec(tc.damage)
			results, err := f.db.Verify(t.Context())
			require.NoError(t, err)

			last := results[len(results)-1]
			require.Equal(t, "consumers agree", last.Name)
			require.False(t, last.OK)
			require.Contains(t, last.Detail, tc.want)
		})
	}
}
