package timers_test

import (
	"context"
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/engine/timers"
	"outlog/outbox"
	"outlog/store"
)

// writer stores an event of the aggregate a/1.
type writer func(f *fixture, eventType string, headers map[string]string) error

var writers = map[string]writer{
	"Append": func(f *fixture, eventType string, headers map[string]string) error {
		return f.append(outbox.Event{AggregateType: "a", AggregateID: "1", Type: eventType, Data: 1, Headers: headers})
	},
	"outbox_append": func(f *fixture, eventType string, headers map[string]string) error {
		return f.exec(`INSERT INTO outbox_append (aggregate_type, aggregate_id, type, payload, headers) VALUES ('a', '1', ?, '1', ?)`,
			eventType, jsonOf(headers))
	},
}

func jsonOf(headers map[string]string) string {
	text, _ := json.Marshal(headers)
	return string(text)
}

func timeHeader(name string, fromNow time.Duration) map[string]string {
	return map[string]string{name: time.Now().Add(fromNow).UTC().Format(time.RFC3339Nano)}
}

// letTimePass makes all timers due earlier, without firing any.
func (f *fixture) letTimePass(d time.Duration) {
	require.NoError(f.t, f.update(func(ctx context.Context, tx *store.Tx) error {
		_, err := timers.DueBy(tx.Now().Add(outbox.MaxDelay)).MoveForward(ctx, tx, d)
		return err
	}))
}

func (f *fixture) loggedTypes() []string {
	return f.texts(`SELECT type || aggregate_version FROM outbox ORDER BY position`)
}

func TestNoEventOvertakesADueTimer(t *testing.T) {
	cases := []struct {
		name    string
		headers map[string]string
		want    []string
	}{
		{name: "an ordinary event", want: []string{"First1", "Second2", "New3"}},
		{name: "an event whose delay is over", headers: timeHeader("not_before", -5*time.Hour), want: []string{"First1", "Second2", "New3"}},
		{name: "a cancellation", headers: timeHeader("outlog_supersedes", 0), want: []string{"First1", "Second2", "New3"}},
		{name: "a cancellation from before the second time", headers: timeHeader("outlog_supersedes", -90*time.Minute), want: []string{"First1", "New2"}},
		{name: "another timer", headers: timeHeader("not_before", time.Hour), want: []string{}},
	}
	for name, write := range writers {
		for _, c := range cases {
			t.Run(name+"/"+c.name, func(t *testing.T) {
				f := newFixture(t, nil)
				require.NoError(t, write(f, "Second", timeHeader("not_before", 2*time.Hour)))
				require.NoError(t, write(f, "First", timeHeader("not_before", time.Hour)))
				require.NoError(t, write(f, "Pending", timeHeader("not_before", 9*time.Hour)))
				f.letTimePass(3 * time.Hour)

				require.NoError(t, write(f, "New", c.headers))

				require.Equal(t, c.want, f.loggedTypes())
				results, err := f.db.Verify(t.Context())
				require.NoError(t, err, results)
			})
		}
	}
}

// A restore fires a timer again at another time. With outlog_reply, the ids of its follow-ups do not depend on that.
func TestEveryTimerHasTheReplyHeader(t *testing.T) {
	for name, write := range writers {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, nil)

			require.NoError(t, write(f, "Later", timeHeader("not_before", time.Hour)))
			require.NoError(t, write(f, "Now", nil))

			const selectReplies = `SELECT type FROM (SELECT type, headers FROM outlog_timers UNION ALL SELECT type, headers FROM outbox)
				WHERE instr(headers, '"outlog_reply":"true"')`
			require.Equal(t, []string{"Later"}, f.texts(selectReplies))
		})
	}
}

func TestDelayedEventCannotNameAVersion(t *testing.T) {
	f := newFixture(t, nil)
	event := outbox.Event{AggregateType: "a", AggregateID: "1", Type: "T", Data: 1, Version: 1, NotBefore: time.Now().Add(time.Hour)}

	require.ErrorContains(t, f.append(event), "cannot be combined with a NotBefore in the future")

	event.NotBefore = time.Now().Add(-time.Hour)
	require.NoError(t, f.append(event))
}

func TestEventWithAVersionPrecedesADueTimer(t *testing.T) {
	f := newFixture(t, nil)
	require.NoError(t, writers["Append"](f, "Due", timeHeader("not_before", time.Hour)))
	f.letTimePass(2 * time.Hour)

	require.NoError(t, f.append(outbox.Event{AggregateType: "a", AggregateID: "1", Type: "Versioned", Data: 1, Version: 1}))
	require.NoError(t, timers.AppendDue(t.Context(), f.log, time.Now()))

	require.Equal(t, []string{"Versioned1", "Due2"}, f.loggedTypes())
}

func TestTableRefusesARowThatBypassesTheTimers(t *testing.T) {
	const insert = `
		INSERT INTO outbox (event_id, aggregate_type, aggregate_id, aggregate_version, previous_position, type, payload, headers, created_at)
		VALUES (?1, 'a', ?1, 1, 0, 'T', x'31', ?2, 0)`
	f := newFixture(t, nil)

	require.ErrorContains(t, f.exec(insert, f.db.NewID(), jsonOf(timeHeader("not_before", time.Hour))), "outbox_append")
	require.ErrorContains(t, f.exec(insert, f.db.NewID(), jsonOf(timeHeader("outlog_supersedes", 0))), "outbox_append")
	require.NoError(t, f.exec(insert, f.db.NewID(), jsonOf(timeHeader("not_before", -time.Hour))))
	require.NoError(t, f.exec(insert, f.db.NewID(), `{"note":"not_before"}`))
}
