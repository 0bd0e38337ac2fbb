package outbox_test

import (
	"database/sql"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/store"
)

func supersededPositions(t *testing.T, db *store.DB) []int {
	scan := func(rows *sql.Rows, position *int) error { return rows.Scan(position) }
	positions, err := store.All(t.Context(), db.Reader(), scan, `SELECT position FROM outlog_superseded ORDER BY 1`)
	require.NoError(t, err)
	return positions
}

func TestSupersedingFollowsItsDefinition(t *testing.T) {
	db, _ := open(t, store.Options{Synchronous: "NORMAL"})
	want := appendRandomReminders(t, db)
	require.ElementsMatch(t, want, supersededPositions(t, db))
}

func TestMigrationFindsSupersededEvents(t *testing.T) {
	const undoMigration = `
		DROP TRIGGER outbox_supersedes;
		DROP TRIGGER outbox_append_supersedes;
		DROP TABLE outlog_superseded;
		ALTER TABLE outlog_parked DROP COLUMN started_at;`
	migration, err := os.ReadFile("../store/migrations/00012_superseded.sql")
	require.NoError(t, err)

	db, _ := open(t, store.Options{Synchronous: "NORMAL"})
	want := appendRandomReminders(t, db)
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), undoMigration+string(migration))
		return err
	}))

	require.ElementsMatch(t, want, supersededPositions(t, db))
}

// appendRandomReminders uses writers whose clocks and zones disagree. It returns the positions
// that the manual's definition calls superseded.
func appendRandomReminders(t *testing.T, db *store.DB) (want []int) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	header := func(ms int) string {
		if ms < 0 {
			return "null"
		}
		zone := time.FixedZone("", 3600*(random.IntN(24)-12))
		return fmt.Sprintf("%q", time.UnixMilli(1_800_000_000_000+int64(ms)).In(zone).Format(time.RFC3339Nano))
	}

	type event struct{ aggregate, notBefore, supersedes int }
	var events []event
	for range 120 {
		e := event{random.IntN(12), random.IntN(15) - 5, random.IntN(25) - 15}
		headers := fmt.Sprintf(`{"not_before":%s,"outlog_supersedes":%s}`, header(e.notBefore), header(e.supersedes))
		require.NoError(t, sqlEvent{aggregate: e.aggregate, headers: headers}.insert(t, db))
		events = append(events, e)
	}

	for i, e := range events {
		supersedes := func(later event) bool {
			return later.aggregate == e.aggregate && later.supersedes >= 0 && e.notBefore > later.supersedes
		}
		if slices.ContainsFunc(events[i+1:], supersedes) {
			want = append(want, i+1)
		}
	}
	require.NotEmpty(t, want)
	return want
}

func TestSupersedingCrossesAPrunedLink(t *testing.T) {
	db, _ := open(t, store.Options{Synchronous: "NORMAL"})
	require.NoError(t, sqlEvent{aggregate: 1, headers: `{"not_before":"2030-01-01T00:00:00Z"}`}.insert(t, db))
	require.NoError(t, sqlEvent{aggregate: 1}.insert(t, db))
	require.NoError(t, exec(t, db, `
		INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, parked_at)
		SELECT 'relay', event_id, position, aggregate_type, aggregate_id, 'delayed', 0 FROM outbox WHERE position = 1;
		UPDATE outlog_meta SET pruned_through = 2;
		DELETE FROM outbox WHERE position = 2`))

	require.NoError(t, sqlEvent{aggregate: 1, headers: `{"outlog_supersedes":"2029-01-01T00:00:00.000Z"}`}.insert(t, db))
	require.Equal(t, []int{1}, supersededPositions(t, db))
}

func TestAppendChecksSupersedes(t *testing.T) {
	db, log := open(t, store.Options{Synchronous: "NORMAL"})
	event := outbox.Event{ID: ulid.Make().String(), AggregateType: "a", AggregateID: "1", Type: "T", Data: 1, Supersedes: true}
	appendEvent := func() error {
		return db.Update(t.Context(), func(tx *store.Tx) error {
			_, err := log.Append(t.Context(), tx, event)
			return err
		})
	}

	require.NoError(t, appendEvent())
	require.NoError(t, appendEvent(), "a repeat has a later time")
	event.Supersedes = false
	require.ErrorIs(t, appendEvent(), outbox.ErrEventConflict)

	for _, invalid := range []string{"", "true", "2026-01-10T00:00:00", "2026-01-10T00:00:00,5Z", "2026-01-10T1:00:00Z"} {
		event.Headers = map[string]string{"outlog_supersedes": invalid}
		require.ErrorIs(t, appendEvent(), outbox.ErrInvalidEvent, invalid)
	}
}
