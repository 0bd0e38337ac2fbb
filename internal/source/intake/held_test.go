package intake_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/source/intake"
	"outlog/store"
)

// TestReleaseAlternatesWithImport: while a long queue is released, rows of other aggregates are imported
// between its parts, and new rows of its own aggregate keep their place.
func TestReleaseAlternatesWithImport(t *testing.T) {
	t.Parallel()
	r := newRig(t, store.Options{})
	r.insert("hot", `{`)
	r.exec(`WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000)
		INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) SELECT 'order', 'hot', 'T', i FROM n`)
	r.follow()
	_, err := intake.Discard(t.Context(), r.db, "", "a test")
	require.NoError(t, err)
	r.in.Wake()
	_, err = r.in.Step(t.Context())
	require.NoError(t, err)
	r.insert("other", `"other"`)
	r.insert("hot", `1001`)
	r.follow()
	var want []string
	for i := 1; i <= 1001; i++ {
		if want = append(want, fmt.Sprint(i)); i == 251 {
			want = append(want, `"other"`)
		}
	}
	require.Equal(t, want, r.events())
	require.Zero(t, r.in.Status().Held)
}

// TestHeldCopiesStayWithinQuota: held rows that do not fit are read from the table again. One that the
// application has deleted meanwhile is delivered from its copy, or reported if it has none.
func TestHeldCopiesStayWithinQuota(t *testing.T) {
	t.Parallel()
	const room = 1 << 20
	r := newRig(t, store.Options{})
	r.begin(intake.Options{MaxHeldBytes: room})
	r.insert("a", `{`)
	for i := range 20 {
		r.insert("a", fmt.Sprintf(`["%s",%d]`, strings.Repeat("x", 100_000), i))
	}
	r.insert("b", `"b"`)
	r.follow()
	var used int
	require.NoError(t, r.db.Reader().QueryRow(`SELECT sum(length(row)) FROM intake_held`).Scan(&used))
	require.Less(t, used, room/2)
	require.Len(t, r.events(), 1)

	r.exec(`DELETE FROM outbox WHERE id IN (2, 21)`)
	_, err := intake.Discard(t.Context(), r.db, "", "a test")
	require.NoError(t, err)
	r.follow()
	require.Len(t, r.events(), 20)
	held, err := intake.ListHeld(t.Context(), r.db, 0)
	require.NoError(t, err)
	require.Len(t, held, 1)
	require.Contains(t, held[0].Reason, "deleted from the table")
}

// TestCorrectionInTheTable: a corrected row becomes one event, with or without a key, and gets the
// id that it would get in a new data directory. Another row with its number is no correction.
func TestCorrectionInTheTable(t *testing.T) {
	t.Parallel()
	for _, key := range []any{nil, "k", aUUID} {
		r, fresh := newRig(t, store.Options{}), newRig(t, store.Options{})
		r.keyed(key, `{'n': 1}`)
		r.follow()
		r.exec(`UPDATE outbox SET payload = '1'`)
		r.follow()
		require.Empty(t, r.events(), "it waits for the redrive")
		_, err := intake.Redrive(t.Context(), r.db, "")
		require.NoError(t, err)
		r.follow()
		r.follow()
		fresh.keyed(key, `1`)
		fresh.follow()
		require.Equal(t, fresh.ids(), r.ids())
		require.Empty(t, r.noticed())
	}

	r := newRig(t, store.Options{})
	r.keyed("invalid", `{`)
	r.insert("other", `2`)
	r.follow()
	_, err := intake.Redrive(t.Context(), r.db, "")
	require.NoError(t, err)
	r.exec(`UPDATE outbox SET event_id = 'another', aggregate_id = 'third', payload = '3' WHERE id = 1`)
	r.follow()
	require.Equal(t, []string{`2`, `3`}, r.events())
	require.EqualValues(t, 1, r.in.Status().Held, "the invalid row is still there")
}

// TestRedrivenRowStillBlocks: a row that comes while an earlier one is due waits for it.
func TestRedrivenRowStillBlocks(t *testing.T) {
	r := newRig(t, store.Options{})
	r.insert("a", `{`)
	r.follow()
	r.exec(`UPDATE outbox SET payload = '1'`)
	_, err := intake.Redrive(t.Context(), r.db, "")
	require.NoError(t, err)
	r.insert("a", `2`)
	r.follow()
	require.Equal(t, []string{`1`, `2`}, r.events())
}

func TestDiscardUnblocksAfterAFailedWrite(t *testing.T) {
	t.Parallel()
	r := newRig(t, store.Options{})
	execInLog := func(statement string) {
		require.NoError(t, r.db.Update(t.Context(), func(tx *store.Tx) error {
			_, err := tx.ExecContext(t.Context(), statement)
			return err
		}))
	}
	r.insert("a", `{`)
	r.insert("a", `2`)
	r.follow()
	_, err := intake.Discard(t.Context(), r.db, "", "a test")
	require.NoError(t, err)

	execInLog(`CREATE TRIGGER fault BEFORE UPDATE OF state ON intake_held BEGIN SELECT raise(ABORT, 'fault'); END`)
	r.in.Wake()
	_, err = r.in.Step(t.Context())
	require.ErrorContains(t, err, "fault")

	execInLog(`DROP TRIGGER fault`)
	r.follow()
	require.Equal(t, []string{`2`}, r.events())
}
