package deploy

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/typepattern"
	"outlog/internal/dev/dbtemplate"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// rig stores releases and the progress of their consumers, without running any.
type rig struct {
	*testing.T
	db       *store.Engine
	log      *outbox.Log
	releases *Releases
	head     int64
}

func newRig(t *testing.T) *rig {
	db, err := dbtemplate.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "outlog.db"), Synchronous: "NORMAL"})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	log, err := outbox.Open(t.Context(), db)
	require.NoError(t, err)

	opts := Options{Logger: slog.New(slog.DiscardHandler), CountsMissingAsRemoved: true}
	return &rig{T: t, db: db.Engine(), log: log, releases: NewReleases(db.Engine(), opts)}
}

// play takes steps, which are separated by semicolons:
//
//	release a:A,B b:C<a   a has the routes A and B; b has C, and was formerly a
//	append A/x B/y        events with these types and aggregates
//	work a                a finishes all that is not dead
//	fail a 2              the event at position 2 is dead at a
//	discard a 2
//	reset a 1             a replays the events after position 1
//	request a             a has a pending reset
//	pause a PAUSER
func (r *rig) play(steps string) {
	for step := range strings.SplitSeq(steps, ";") {
		verb, rest, _ := strings.Cut(strings.TrimSpace(step), " ")
		name, argument, _ := strings.Cut(rest, " ")
		position, _ := strconv.ParseInt(argument, 10, 64)

		switch verb {
		case "release":
			_, err := r.release(rest)
			require.NoError(r, err, step)
		case "append":
			r.append(rest)
		case "work":
			r.work(name)
		case "fail":
			r.fail(name, position)
		case "discard":
			r.discard(name, position)
		case "reset":
			r.reset(name, position)
		case "request":
			r.exec(`INSERT INTO outlog_requests (consumer, verb, argument, requested_at) VALUES (?, 'reset', '{"to": "now"}', 1)`, name)
		case "pause":
			r.exec(`UPDATE outlog_consumers SET paused = 1, paused_by = ? WHERE name = ?`, argument, name)
		default:
			r.Fatal("unknown step", step)
		}
	}
}

func (r *rig) update(write func(tx *store.Tx) error) {
	require.NoError(r, r.db.Update(r.Context(), write))
}

func (r *rig) exec(query string, args ...any) {
	r.update(func(tx *store.Tx) error {
		_, err := tx.ExecContext(r.Context(), query, args...)
		return err
	})
}

// release returns each effect as "CONSUMER KIND EVENTS TYPE OTHER".
func (r *rig) release(consumers string) (described []string, err error) {
	var members []Member
	for text := range strings.FieldsSeq(consumers) {
		text, formerly, _ := strings.Cut(text, "<")
		name, types, _ := strings.Cut(text, ":")

		wanted := Wanted{Name: name, Names: []string{name}, Formerly: formerly, AddedAfter: r.head, AsksForPast: true}
		for eventType := range strings.SplitSeq(types, ",") {
			wanted.Routes = append(wanted.Routes, typepattern.Glob(eventType))
		}
		slices.Sort(wanted.Routes)
		members = append(members, &member{r, wanted})
	}

	effects, err := r.releases.Reload(r.Context(), members)
	for _, e := range effects {
		described = append(described, strings.Join(strings.Fields(fmt.Sprintln(e.Consumer, e.Kind, e.Events, e.Type, e.Other)), " "))
	}
	return described, err
}

func (r *rig) append(events string) {
	for text := range strings.FieldsSeq(events) {
		eventType, id, _ := strings.Cut(text, "/")
		r.update(func(tx *store.Tx) error {
			_, err := r.log.Append(r.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: id, Type: eventType, Data: 1})
			return err
		})
		r.head++
	}
}

func (r *rig) work(name string) {
	r.exec(`
		INSERT INTO outlog_inbox SELECT consumer, event_id, position, 1 FROM outlog_parked WHERE consumer = ?1 AND state <> 'dead';
		DELETE FROM outlog_parked WHERE consumer = ?1 AND state <> 'dead';
		UPDATE outlog_consumers SET position = ?2 WHERE name = ?1`, name, r.head)
}

// fail does nothing unless the consumer has yet to read the event.
func (r *rig) fail(name string, position int64) {
	r.exec(`
		INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, attempts, failed_at, parked_at)
		SELECT ?1, event_id, position, aggregate_type, aggregate_id, 'dead', 1, 1, 1 FROM outbox o
		WHERE position = ?2 AND position > (SELECT position FROM outlog_consumers WHERE name = ?1)
			AND `+consumerstate.HasRouteSQL+` AND NOT `+parked.IsFinishedOrParked+`;
		UPDATE outlog_consumers SET ahead_through = max(ahead_through, min(?2, ?3)) WHERE name = ?1`, name, position, r.head)
}

func (r *rig) discard(name string, position int64) {
	const isDead = ` FROM outlog_parked WHERE consumer = ?1 AND position = ?2 AND state = 'dead';`
	r.exec(`
		INSERT INTO outlog_discards (consumer, event_id, position, kind, at) SELECT consumer, event_id, position, 'discarded', 1`+isDead+`
		INSERT INTO outlog_inbox SELECT consumer, event_id, position, 1`+isDead+`
		DELETE`+isDead, name, position)
}

func (r *rig) reset(name string, after int64) {
	r.update(func(tx *store.Tx) error {
		stored, _, err := consumerstate.Read(r.Context(), tx, name)
		require.NoError(r, err)
		after = min(after, stored.Cursor)

		lastKept, err := consumerstate.Rewind(r.Context(), tx, name, after, false /* keepsDiscarded */)
		require.NoError(r, err)
		return consumerstate.Reset(r.Context(), tx, name, after, max(after, lastKept))
	})
}

// member is a consumer that never runs, and is never renamed.
type member struct {
	rig    *rig
	wanted Wanted
}

func (m *member) Names() []string                         { return m.wanted.Names }
func (m *member) Recover(context.Context, []string) error { return nil }
func (m *member) Explain(refusal *Refusal) error          { return refusal }

func (m *member) Describe(ctx context.Context, _ []string) (Wanted, error) {
	wanted := m.wanted
	stored, _, err := consumerstate.Read(ctx, m.rig.db.Reader(), wanted.Name)
	wanted.StoredName = stored.Name
	return wanted, err
}
