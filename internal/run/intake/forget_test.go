package intake_test

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/maintenance/retention"
	"outlog/internal/run/intake"
	"outlog/outbox"
	"outlog/store"
)

// TestForgottenRows: a row that has left the table is forgotten, and is an event again when it comes
// back. A row that is still there is not, whatever its number becomes.
func TestForgottenRows(t *testing.T) {
	f := newIntakeFixture(t, store.Options{})
	for _, id := range []string{"gone", "stays", "last"} {
		f.insert(id, "{}")
	}
	count := func(table string) (n int) {
		require.NoError(t, f.db.Reader().QueryRow(`SELECT count(*) FROM `+table).Scan(&n))
		return n
	}
	drain := func() {
		f.restartIntake(intake.Options{From: intake.Beginning, Remove: new(false)})
		require.NoError(t, f.intake.Drain(t.Context()))
	}
	drain()
	f.exec(`CREATE TABLE backup AS SELECT * FROM outbox; DELETE FROM outbox WHERE aggregate_id = 'gone'`)
	drain()
	require.Equal(t, 2, count("intake_rows"))

	now := time.Now()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(now))
		db, err := store.Open(t.Context(), store.Options{Path: f.db.Path(), Migrations: []store.Migrations{intake.Migrations}})
		require.NoError(t, err)
		defer db.Close()
		log, err := outbox.Open(t.Context(), db)
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Hour)
		defer cancel()
		retention.NewLoop(db.Engine(), log.Engine(), retention.LoopOptions{Options: retention.Options{Rule: retention.Rule{OlderThan: time.Hour}, WouldArchive: true},
			ForgetAfter: time.Hour, HistoryAge: -1, Logger: slog.New(slog.DiscardHandler)}).Run(ctx)
	})
	require.Equal(t, []int{0, 0, 2}, []int{count("outbox"), count("outlog_aggregates"), count("intake_imported")})

	f.exec(`DELETE FROM outbox; INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id, created_at)
		SELECT aggregate_type, aggregate_id, type, payload, event_id, created_at FROM backup`)
	drain()
	require.Equal(t, []int{1, 1}, []int{count("outbox"), count("outbox WHERE aggregate_id = 'gone' AND aggregate_version = 1")})
}
