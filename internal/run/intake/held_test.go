package intake_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin/intakestate"
	"outlog/internal/run/intake"
	"outlog/store"
)

// TestReleaseAlternatesWithImport: while a long queue is released, rows of other aggregates are imported
// between its parts, and new rows of its own aggregate keep their place.
func TestReleaseAlternatesWithImport(t *testing.T) {
	t.Parallel()
	f := newIntakeFixture(t, store.Options{})
	f.insert("hot", `{`)
	f.exec(`WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000)
		INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) SELECT 'order', 'hot', 'T', i FROM n`)
	f.importAll()
	_, err := intake.Discard(t.Context(), f.db, "", "a test")
	require.NoError(t, err)
	f.intake.Wake()
	_, err = f.intake.Step(t.Context())
	require.NoError(t, err)
	f.insert("other", `"other"`)
	f.insert("hot", `1001`)
	f.importAll()
	var want []string
	for i := 1; i <= 1001; i++ {
		if want = append(want, fmt.Sprint(i)); i == 251 {
			want = append(want, `"other"`)
		}
	}
	require.Equal(t, want, f.events())
	require.Zero(t, f.intake.Status().Held)
}

// TestHeldCopiesStayWithinQuota: held rows that do not fit are read from the table again. One that the
// application has deleted meanwhile is delivered from its copy, or reported if it has none.
func TestHeldCopiesStayWithinQuota(t *testing.T) {
	t.Parallel()
	const room = 1 << 20
	f := newIntakeFixture(t, store.Options{})
	f.restartIntake(intake.Options{MaxHeldBytes: room})
	f.insert("a", `{`)
	for i := range 20 {
		f.insert("a", fmt.Sprintf(`["%s",%d]`, strings.Repeat("x", 100_000), i))
	}
	f.insert("b", `"b"`)
	f.importAll()
	var used int
	require.NoError(t, f.db.Reader().QueryRow(`SELECT sum(length(row)) FROM intake_held`).Scan(&used))
	require.Less(t, used, room/2)
	require.Len(t, f.events(), 1)

	f.exec(`DELETE FROM outbox WHERE id IN (2, 21)`)
	_, err := intake.Discard(t.Context(), f.db, "", "a test")
	require.NoError(t, err)
	f.importAll()
	require.Len(t, f.events(), 20)
	held, err := intakestate.ListHeld(t.Context(), f.db, 0)
	require.NoError(t, err)
	require.Len(t, held, 1)
	require.Contains(t, held[0].Reason, "deleted from the table")
}

// TestCorrectionInTheTable: a corrected row becomes one event, with or without a key, and gets the
// id that it would get in a new data directory. Another row with its number is no correction.
func TestCorrectionInTheTable(t *testing.T) {
	t.Parallel()
	for _, key := range []any{nil, "k", aUUID} {
		f, fresh := newIntakeFixture(t, store.Options{}), newIntakeFixture(t, store.Options{})
		f.insertWithID(key, `{'n': 1}`)
		f.importAll()
		f.exec(`UPDATE outbox SET payload = '1'`)
		f.importAll()
		require.Empty(t, f.events(), "it waits for the redrive")
		_, err := intake.Redrive(t.Context(), f.db, "")
		require.NoError(t, err)
		f.importAll()
		f.importAll()
		fresh.insertWithID(key, `1`)
		fresh.importAll()
		require.Equal(t, fresh.ids(), f.ids())
		require.Empty(t, f.noticeKinds())
	}

	f := newIntakeFixture(t, store.Options{})
	f.insertWithID("invalid", `{`)
	f.insert("other", `2`)
	f.importAll()
	_, err := intake.Redrive(t.Context(), f.db, "")
	require.NoError(t, err)
	f.exec(`UPDATE outbox SET event_id = 'another', aggregate_id = 'third', payload = '3' WHERE id = 1`)
	f.importAll()
	require.Equal(t, []string{`2`, `3`}, f.events())
	require.EqualValues(t, 1, f.intake.Status().Held, "the invalid row is still there")
}

// TestRedrivenRowStillBlocks: a row that comes while an earlier one is due waits for it.
func TestRedrivenRowStillBlocks(t *testing.T) {
	f := newIntakeFixture(t, store.Options{})
	f.insert("a", `{`)
	f.importAll()
	f.exec(`UPDATE outbox SET payload = '1'`)
	_, err := intake.Redrive(t.Context(), f.db, "")
	require.NoError(t, err)
	f.insert("a", `2`)
	f.importAll()
	require.Equal(t, []string{`1`, `2`}, f.events())
}

func TestDiscardUnblocksAfterAFailedWrite(t *testing.T) {
	t.Parallel()
	f := newIntakeFixture(t, store.Options{})
	execInLog := func(statement string) {
		require.NoError(t, f.db.Update(t.Context(), func(tx *store.Tx) error {
			_, err := tx.ExecContext(t.Context(), statement)
			return err
		}))
	}
	f.insert("a", `{`)
	f.insert("a", `2`)
	f.importAll()
	_, err := intake.Discard(t.Context(), f.db, "", "a test")
	require.NoError(t, err)

	execInLog(`CREATE TRIGGER fault BEFORE UPDATE OF state ON intake_held BEGIN SELECT raise(ABORT, 'fault'); END`)
	f.intake.Wake()
	_, err = f.intake.Step(t.Context())
	require.ErrorContains(t, err, "fault")

	execInLog(`DROP TRIGGER fault`)
	f.importAll()
	require.Equal(t, []string{`2`}, f.events())
}
