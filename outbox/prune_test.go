package outbox_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"outlog/outbox"
	"outlog/store"
)

// TestPruneKeepsWhatIsNeeded: the holder of an event is named, nothing is deleted,
// and the event before it can go.
func TestPruneKeepsWhatIsNeeded(t *testing.T) {
	t.Parallel()
	const consumer = `INSERT INTO outlog_consumers (name, position, start_position, types, created_at, updated_at) VALUES ('%s', %d, 0, '[]', 0, 0)`
	const parked = `INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, parked_at)
		SELECT '%s', event_id, position, aggregate_type, aggregate_id, '%s', 0 FROM outbox WHERE position = %d`
	const relay = `UPDATE outlog_relay SET position = %d, token = 1`
	publication := func(first, last, seq int64, age time.Duration) string {
		return fmt.Sprintf(`INSERT INTO outlog_publications VALUES (%d, %d, %d, %d, %d)`, first, last, seq, seq+last-first, time.Now().Add(-age).UnixMicro())
	}
	for name, c := range map[string]struct {
		setup []string
		held  outbox.Holder // "" in Kind: no holder
		needs outbox.Needs
	}{
		"no holder":               {},
		"a consumer's cursor":     {setup: []string{fmt.Sprintf(consumer, "mail", 3), fmt.Sprintf(consumer, "stock", 9)}, held: outbox.Holder{Kind: "consumer", Name: "mail", Position: 3}},
		"a consumer that is past": {setup: []string{fmt.Sprintf(consumer, "mail", 5)}},
		"a paused consumer":       {setup: []string{fmt.Sprintf(consumer, "mail", 3), `UPDATE outlog_consumers SET paused = 1`}, held: outbox.Holder{Kind: "consumer", Name: "mail", Position: 3}},
		"an event that failed":    {setup: []string{fmt.Sprintf(consumer, "mail", 9), fmt.Sprintf(parked, "mail", "retrying", 4)}, held: outbox.Holder{Kind: "parked", Name: "mail", Position: 3}},
		"a dead one at the relay": {setup: []string{fmt.Sprintf(relay, 9), fmt.Sprintf(parked, "relay", "dead", 5)}, held: outbox.Holder{Kind: "parked", Name: "relay", Position: 4}},
		"one parked after them":   {setup: []string{fmt.Sprintf(consumer, "mail", 9), fmt.Sprintf(parked, "mail", "blocked", 6)}},
		"the relay's cursor":      {setup: []string{fmt.Sprintf(relay, 2)}, held: outbox.Holder{Kind: "relay", Name: "main", Position: 2}},
		"a relay that is not run": {setup: []string{fmt.Sprintf(relay, 2)}, needs: outbox.Needs{NoRelay: true}},
		"what was just published": {setup: []string{fmt.Sprintf(relay, 9), publication(1, 2, 1, time.Hour), publication(3, 9, 3, time.Second)}, held: outbox.Holder{Kind: "stream", Name: "main", Position: 2}},
		"what was published":      {setup: []string{fmt.Sprintf(relay, 9), publication(1, 9, 1, 2*time.Minute)}},
		"a late one":              {setup: []string{fmt.Sprintf(relay, 9), publication(1, 2, 1, time.Hour), publication(4, 9, 3, time.Hour), publication(3, 3, 9, time.Second)}, held: outbox.Holder{Kind: "stream", Name: "main", Position: 2}},
		"a wrong clock's":         {setup: []string{fmt.Sprintf(relay, 9), publication(1, 5, 1, -1000*time.Hour), publication(6, 9, 6, time.Hour)}},
		"a wrong clock's, the last": {setup: []string{fmt.Sprintf(relay, 9), publication(1, 9, 1, -1000*time.Hour)},
			held: outbox.Holder{Kind: "stream", Name: "main", Position: 0}},
	} {
		t.Run(name, func(t *testing.T) {
			db, log := open(t, store.Options{})
			for i := range 9 {
				_, err := add(t, db, log, event(fmt.Sprint(i)))
				require.NoError(t, err)
			}
			for _, q := range c.setup {
				require.NoError(t, exec(t, db, q))
			}
			err := tryPrune(t, db, log, 5, c.needs)
			if c.held.Kind == "" {
				require.NoError(t, err)
				return
			}
			var held *outbox.HeldError
			require.ErrorAs(t, err, &held)
			require.Equal(t, c.held, held.By)
			require.NotEmpty(t, err.Error())
			left, err := log.Extents(t.Context(), 0, 100)
			require.NoError(t, err)
			require.Len(t, left, 9, "nothing may be deleted")
			require.NoError(t, tryPrune(t, db, log, c.held.Position, c.needs), "what is before it")
			horizon, err := log.Horizon(t.Context())
			require.NoError(t, err)
			require.Equal(t, c.held.Position, horizon)
		})
	}
}

// TestPruneAcceptsOnlyTheOldestEvents: not events that are gone already, nor any out of the
// middle.
func TestPruneAcceptsOnlyTheOldestEvents(t *testing.T) {
	db, log := open(t, store.Options{})
	for i := range 6 {
		_, err := add(t, db, log, event(fmt.Sprint(i)))
		require.NoError(t, err)
	}
	events, err := log.Extents(t.Context(), 0, 10)
	require.NoError(t, err)
	take := func(events []outbox.Extent) error {
		return db.Update(t.Context(), func(tx *store.Tx) error { return log.Prune(t.Context(), tx, events, outbox.Needs{}) })
	}
	require.ErrorIs(t, take(events[1:3]), outbox.ErrHorizonMoved)
	require.NoError(t, take(events[:2]))
	require.ErrorIs(t, take(events[:2]), outbox.ErrHorizonMoved)
	require.Error(t, take([]outbox.Extent{events[2], events[4]}), "one between them was not named")
	require.NoError(t, take(nil))
	left, err := log.Extents(t.Context(), 0, 10)
	require.NoError(t, err)
	require.Equal(t, events[2:], left)
}

// TestPrunedIDFromAFastClockIsRefused: a client's clock may be ahead of the log's. When its event
// is pruned, its id is refused, by Append and by SQL, and no other id is refused because
// of it.
func TestPrunedIDFromAFastClockIsRefused(t *testing.T) {
	now := time.Now()
	db, log := open(t, store.Options{Now: func() time.Time { return now }})
	id := func(in time.Duration) string {
		return ulid.MustNew(ulid.Timestamp(now.Add(in)), ulid.DefaultEntropy()).String()
	}
	with := func(id string) outbox.Event {
		e := event("1")
		e.ID = id
		return e
	}
	remembered := func() (n int) {
		require.NoError(t, db.Reader().QueryRow(`SELECT count(*) FROM outlog_pruned_ids`).Scan(&n))
		return n
	}
	own, ahead := with(id(0)), with(id(50*time.Minute))
	_, err := add(t, db, log, own, ahead)
	require.NoError(t, err)
	require.NoError(t, exec(t, db, `INSERT INTO outbox (event_id, aggregate_type, aggregate_id, aggregate_version, previous_position, type, payload, created_at)
		VALUES (?, 'order', '2', 1, 0, 'Placed', x'', 0), ('not a ULID, but as long as', 'order', '3', 1, 0, 'Placed', x'', 0)`, id(10*365*24*time.Hour)))
	prune(t, db, log, 4)
	refused := func(events ...outbox.Event) {
		for _, e := range events {
			_, err = add(t, db, log, e)
			require.ErrorIs(t, err, outbox.ErrEventTooOld)
			require.ErrorContains(t, exec(t, db, `INSERT INTO outbox_append (event_id, aggregate_type, aggregate_id, type, payload) VALUES (?, 'order', '2', 'Placed', '{}')`, e.ID),
				"older than the log remembers")
		}
	}
	refused(own, ahead)
	now = now.Add(time.Second)
	_, err = add(t, db, log, with(id(0)), with(id(time.Minute)))
	require.NoError(t, err, "ids of the right time, and of another fast clock")
	require.Equal(t, 1, remembered())

	now = now.Add(time.Hour)
	_, err = add(t, db, log, event("1"))
	require.NoError(t, err)
	prune(t, db, log, 7)
	refused(own, ahead)
	require.Zero(t, remembered(), "the log remembers nothing of their time")
}
