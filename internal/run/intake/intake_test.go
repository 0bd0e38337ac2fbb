package intake_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin/intakestate"
	"outlog/internal/base/private"
	"outlog/internal/dev/testkit"
	"outlog/internal/run/intake"
	"outlog/outbox"
	"outlog/store"
)

// TestCursorCommitsWithEvents: when the transaction fails, neither is stored, and the
// rows come in later, once.
func TestCursorCommitsWithEvents(t *testing.T) {
	var fail error
	f := newIntakeFixture(t, store.Options{Engine: private.StoreOptions{Failpoint: func(point string) error {
		if point == "store.before-commit" {
			return fail
		}
		return nil
	}}})
	f.insert(1, `{"n":1}`)
	f.importAll()
	f.insert(1, `{"n":2}`)
	fail = errors.New("no commit")
	f.intake.Wake()
	_, err := f.intake.Step(t.Context())
	require.ErrorIs(t, err, fail)
	require.Len(t, f.events(), 1)
	fail = nil
	f.restartIntake(intake.Options{}) // a new process
	f.importAll()
	require.Equal(t, []string{`{"n":1}`, `{"n":2}`}, f.events())
	require.Equal(t, int64(1), f.intake.Status().Imported)
}

// TestInvalidRowHoldsItsAggregate: a row that cannot be an event keeps later ones of its
// aggregate from passing it, and no others.
func TestInvalidRowHoldsItsAggregate(t *testing.T) {
	f := newIntakeFixture(t, store.Options{})
	f.insert("a", `{"n":1}`)
	f.insert("a", `{"n":2`)
	f.insert("a", `{"n":3}`)
	f.insert("b", `{"n":4}`)
	f.insert(nil, `{"n":5}`)
	f.insert("a", `{"n":6}`)
	f.importAll()
	require.Equal(t, []string{`{"n":1}`, `{"n":4}`}, f.events())
	held, err := intakestate.ListHeld(t.Context(), f.db, 0)
	require.NoError(t, err)
	require.Len(t, held, 2)
	require.Equal(t, int64(2), held[0].Waiting)
	require.Contains(t, held[0].Reason, "not valid JSON")
	require.Regexp(t, `^payload ".*content_type`, held[0].Reason)
	require.Equal(t, "aggregate_id is empty", held[1].Reason)
	require.Equal(t, `{"n":2`, held[0].Payload)
	counts, err := intakestate.CountHeld(t.Context(), f.db)
	require.NoError(t, err)
	require.Equal(t, []int64{4, 2}, []int64{f.intake.Status().Held, counts[f.path].Dead})

	// A second try changes nothing while the row is as it was.
	n, err := intake.Redrive(t.Context(), f.db, held[0].EventID)
	require.NoError(t, err)
	require.Equal(t, int64(1), n)
	f.restartIntake(intake.Options{}) // also when another process takes it up
	f.importAll()
	require.Len(t, f.events(), 2)

	// The application corrects the row.
	f.exec(`UPDATE outbox SET payload = '{"n":2}' WHERE payload = '{"n":2'`)
	_, err = intake.Redrive(t.Context(), f.db, "")
	require.NoError(t, err)
	f.importAll()
	require.Equal(t, []string{`{"n":1}`, `{"n":4}`, `{"n":2}`, `{"n":3}`, `{"n":6}`}, f.events())

	// A person gives the other one up.
	_, err = intake.Discard(t.Context(), f.db, held[1].EventID, " ")
	require.ErrorIs(t, err, intakestate.ErrNoReason)
	_, err = intake.Discard(t.Context(), f.db, held[1].EventID, "test data")
	require.NoError(t, err)
	_, err = intake.Discard(t.Context(), f.db, held[1].EventID, "test data")
	require.ErrorIs(t, err, intake.ErrNotHeld)
	f.importAll()
	require.Len(t, f.events(), 5)
	require.Zero(t, f.intake.Status().Held)
}

// TestDiscardUnblocksTheAggregate: what waited for a discarded row comes in.
func TestDiscardUnblocksTheAggregate(t *testing.T) {
	f := newIntakeFixture(t, store.Options{})
	f.insert("a", nil)
	f.insert("a", `{"n":2}`)
	f.importAll()
	require.Empty(t, f.events())
	n, err := intake.Discard(t.Context(), f.db, "", "it said nothing")
	require.NoError(t, err)
	require.Equal(t, int64(1), n)
	f.insert("a", `{"n":3}`)
	f.importAll()
	require.Equal(t, []string{`{"n":2}`, `{"n":3}`}, f.events())
}

// TestFirstStart: many rows that may have been delivered before come in only if a person
// says so.
func TestFirstStart(t *testing.T) {
	t.Parallel()
	for from, want := range testkit.SampleOf(map[string]int{"": 0, intake.Beginning: 701, intake.Now: 1}) {
		t.Run("from "+from, func(t *testing.T) {
			f := newIntakeFixture(t, store.Options{})
			for i := range 700 {
				f.insert(i, `{}`)
			}
			f.restartIntake(intake.Options{From: from})
			err := f.intake.Check(t.Context())
			if from == "" {
				require.ErrorIs(t, err, intake.ErrFrom)
				require.ErrorContains(t, err, "--from now")
				return
			}
			require.NoError(t, err)
			f.importAll()
			f.insert(1, `{}`)
			f.restartIntake(intake.Options{From: intake.Now}) // it no longer applies
			require.NoError(t, f.intake.Check(t.Context()))
			f.importAll()
			require.Len(t, f.events(), want)

			f.exec(`UPDATE outbox SET id = id + 5000`) // the table is read again
			f.importAll()
			require.Len(t, f.events(), want)
			require.Contains(t, f.noticeKinds(), intake.NoticeReread)

			f.setCursor("crm", everything)
			f.trim()
			require.Len(t, f.rows(), 702-want, "skipped rows stay, and the newest")
		})
	}
}

// TestValuesOfDrivers: numbers that a driver binds as REAL, times in its own form, and a
// NULL that defeats the default of event_id.
func TestValuesOfDrivers(t *testing.T) {
	f := newIntakeFixture(t, store.Options{})
	f.restartIntake(intake.Options{Remove: new(false)})
	f.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, created_at) VALUES ('order', 5.0, 'T', '{}', '2026-01-02T03:04:05.678Z')`)
	f.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, created_at) VALUES ('order', 5, 'T', '{}', 1767323045678)`)
	for range 2 { // the same but for its number
		f.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id) VALUES ('order', '5', 'T', '{}', NULL)`)
	}
	f.importAll()
	list, err := f.log.Aggregate(t.Context(), outbox.Aggregate{Type: "order", ID: "5"})
	require.NoError(t, err)
	require.Len(t, list, 4)
	for _, e := range list[:2] {
		require.True(t, strings.HasPrefix(e.EventID, list[0].EventID[:10]), "the id has the row's time")
		h, err := e.Headers()
		require.NoError(t, err)
		require.Equal(t, "2026-01-02T03:04:05.678Z", h[outbox.OccurredAt])
	}
	f.exec(`DELETE FROM outbox WHERE id = 4`) // the table is read again
	f.importAll()
	require.Len(t, f.events(), 4, "rows without an event_id are known as well")

	f.setCursor("crm", everything)
	require.Equal(t, int64(2), f.trim(), "all but the newest of the three")
}

// interruptedSource is a source that fails at its n-th read.
type interruptedSource struct {
	intake.Source
	left int
}

func (c *interruptedSource) Read(ctx context.Context, from int64) (intake.Batch, error) {
	if c.left--; c.left == 0 {
		return intake.Batch{}, errors.New("cut off")
	}
	return c.Source.Read(ctx, from)
}

// TestInterruptedFromNowStillSkips: a first start that was to leave out what is there, and ended halfway,
// does not make the next one deliver the rest.
func TestInterruptedFromNowStillSkips(t *testing.T) {
	t.Parallel()
	f := newIntakeFixture(t, store.Options{})
	for range 1200 {
		f.insert("1", "{}")
	}
	in, err := intake.New(f.db, f.log, &interruptedSource{Source: f.file, left: 2}, intake.Options{From: intake.Now})
	require.NoError(t, err)
	_, err = in.Step(t.Context())
	require.NoError(t, err)
	_, err = in.Step(t.Context())
	require.ErrorContains(t, err, "cut off")
	f.restartIntake(intake.Options{From: intake.Now})
	f.importAll()
	require.Empty(t, f.events())
	f.insert("1", `"new"`)
	f.importAll()
	require.Equal(t, []string{`"new"`}, f.events())
}

// TestFromNowEndsWithItsRows: the table is emptied and filled again while its old rows are being
// skipped. The new rows have the same numbers, and are delivered.
func TestFromNowEndsWithItsRows(t *testing.T) {
	t.Parallel()
	f := newIntakeFixture(t, store.Options{})
	f.insert("1", `"old"`)
	f.insert("1", `"old too"`)
	cutOffStart := func() error {
		in, err := intake.New(f.db, f.log, &interruptedSource{Source: f.file, left: 1}, intake.Options{From: intake.Now})
		require.NoError(t, err)
		_, err = in.Step(t.Context())
		return err
	}
	require.ErrorContains(t, cutOffStart(), "cut off")
	f.exec(`DELETE FROM outbox; DELETE FROM sqlite_sequence`)
	f.insert("2", `"new"`)
	f.insert("2", `"new too"`)
	require.NoError(t, cutOffStart(), "no old row is left to skip, so no audit is due")
	f.restartIntake(intake.Options{From: intake.Now})
	f.importAll()
	require.Equal(t, []string{`"new"`, `"new too"`}, f.events())
}

// TestFromNowSkipsAnyID: also ids of 0 and below, which the cursor never visits.
func TestFromNowSkipsAnyID(t *testing.T) {
	f := newIntakeFixture(t, store.Options{})
	f.exec(`INSERT INTO outbox (id, aggregate_type, aggregate_id, type, payload) VALUES (-5, 'order', 1, 'T', '1'), (0, 'order', 1, 'T', '2')`)
	f.restartIntake(intake.Options{From: intake.Now})
	f.importAll()
	f.insert(1, `3`)
	f.importAll()
	require.Equal(t, []string{`3`}, f.events())
}
