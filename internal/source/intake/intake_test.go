package intake_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/source/intake"
	"outlog/outbox"
	"outlog/store"
)

// TestCursorCommitsWithEvents: when the transaction fails, neither is stored, and the
// rows come in later, once.
func TestCursorCommitsWithEvents(t *testing.T) {
	var fail error
	r := newRig(t, store.Options{Failpoint: func(point string) error {
		if point == "store.before-commit" {
			return fail
		}
		return nil
	}})
	r.insert(1, `{"n":1}`)
	r.follow()
	r.insert(1, `{"n":2}`)
	fail = errors.New("no commit")
	r.in.Wake()
	_, err := r.in.Step(t.Context())
	require.ErrorIs(t, err, fail)
	require.Len(t, r.events(), 1)
	fail = nil
	r.begin(intake.Options{}) // a new process
	r.follow()
	require.Equal(t, []string{`{"n":1}`, `{"n":2}`}, r.events())
	require.Equal(t, int64(1), r.in.Status().Imported)
}

// TestInvalidRowHoldsItsAggregate: a row that cannot be an event keeps later ones of its
// aggregate from passing it, and no others.
func TestInvalidRowHoldsItsAggregate(t *testing.T) {
	r := newRig(t, store.Options{})
	r.insert("a", `{"n":1}`)
	r.insert("a", `{"n":2`)
	r.insert("a", `{"n":3}`)
	r.insert("b", `{"n":4}`)
	r.insert(nil, `{"n":5}`)
	r.insert("a", `{"n":6}`)
	r.follow()
	require.Equal(t, []string{`{"n":1}`, `{"n":4}`}, r.events())
	held, err := intake.ListHeld(t.Context(), r.db, 0)
	require.NoError(t, err)
	require.Len(t, held, 2)
	require.Equal(t, int64(2), held[0].Waiting)
	require.Contains(t, held[0].Reason, "not valid JSON")
	require.Regexp(t, `^payload ".*content_type`, held[0].Reason)
	require.Equal(t, "aggregate_id is empty", held[1].Reason)
	require.Equal(t, `{"n":2`, held[0].Payload)
	counts, err := intake.CountHeld(t.Context(), r.db)
	require.NoError(t, err)
	require.Equal(t, []int64{4, 2}, []int64{r.in.Status().Held, counts[r.path].Dead})

	// A second try changes nothing while the row is as it was.
	n, err := intake.Redrive(t.Context(), r.db, held[0].EventID)
	require.NoError(t, err)
	require.Equal(t, int64(1), n)
	r.begin(intake.Options{}) // also when another process takes it up
	r.follow()
	require.Len(t, r.events(), 2)

	// The application corrects the row.
	r.exec(`UPDATE outbox SET payload = '{"n":2}' WHERE payload = '{"n":2'`)
	_, err = intake.Redrive(t.Context(), r.db, "")
	require.NoError(t, err)
	r.follow()
	require.Equal(t, []string{`{"n":1}`, `{"n":4}`, `{"n":2}`, `{"n":3}`, `{"n":6}`}, r.events())

	// A person gives the other one up.
	_, err = intake.Discard(t.Context(), r.db, held[1].EventID, " ")
	require.ErrorIs(t, err, intake.ErrNoReason)
	_, err = intake.Discard(t.Context(), r.db, held[1].EventID, "test data")
	require.NoError(t, err)
	_, err = intake.Discard(t.Context(), r.db, held[1].EventID, "test data")
	require.ErrorIs(t, err, intake.ErrNotHeld)
	r.follow()
	require.Len(t, r.events(), 5)
	require.Zero(t, r.in.Status().Held)
}

// TestDiscardUnblocksTheAggregate: what waited for a discarded row comes in.
func TestDiscardUnblocksTheAggregate(t *testing.T) {
	r := newRig(t, store.Options{})
	r.insert("a", nil)
	r.insert("a", `{"n":2}`)
	r.follow()
	require.Empty(t, r.events())
	n, err := intake.Discard(t.Context(), r.db, "", "it said nothing")
	require.NoError(t, err)
	require.Equal(t, int64(1), n)
	r.insert("a", `{"n":3}`)
	r.follow()
	require.Equal(t, []string{`{"n":2}`, `{"n":3}`}, r.events())
}

// TestFirstStart: many rows that may have been delivered before come in only if a person
// says so.
func TestFirstStart(t *testing.T) {
	t.Parallel()
	for from, want := range testkit.SampleOf(map[string]int{"": 0, intake.Beginning: 701, intake.Now: 1}) {
		t.Run("from "+from, func(t *testing.T) {
			r := newRig(t, store.Options{})
			for i := range 700 {
				r.insert(i, `{}`)
			}
			r.begin(intake.Options{From: from})
			err := r.in.Check(t.Context())
			if from == "" {
				require.ErrorIs(t, err, intake.ErrFrom)
				require.ErrorContains(t, err, "--from now")
				return
			}
			require.NoError(t, err)
			r.follow()
			r.insert(1, `{}`)
			r.begin(intake.Options{From: intake.Now}) // it no longer applies
			require.NoError(t, r.in.Check(t.Context()))
			r.follow()
			require.Len(t, r.events(), want)

			r.exec(`UPDATE outbox SET id = id + 5000`) // the table is read again
			r.follow()
			require.Len(t, r.events(), want)
			require.Contains(t, r.noticed(), intake.NoticeReread)

			r.finish("crm", everything)
			r.trim()
			require.Len(t, r.rows(), 702-want, "skipped rows stay, and the newest")
		})
	}
}

// TestValuesOfDrivers: numbers that a driver binds as REAL, times in its own form, and a
// NULL that defeats the default of event_id.
func TestValuesOfDrivers(t *testing.T) {
	r := newRig(t, store.Options{})
	r.begin(intake.Options{Remove: new(false)})
	r.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, created_at) VALUES ('order', 5.0, 'T', '{}', '2026-01-02T03:04:05.678Z')`)
	r.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, created_at) VALUES ('order', 5, 'T', '{}', 1767323045678)`)
	for range 2 { // the same but for its number
		r.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id) VALUES ('order', '5', 'T', '{}', NULL)`)
	}
	r.follow()
	list, err := r.log.Aggregate(t.Context(), outbox.Aggregate{Type: "order", ID: "5"})
	require.NoError(t, err)
	require.Len(t, list, 4)
	for _, e := range list[:2] {
		require.True(t, strings.HasPrefix(e.EventID, list[0].EventID[:10]), "the id has the row's time")
		h, err := e.Headers()
		require.NoError(t, err)
		require.Equal(t, "2026-01-02T03:04:05.678Z", h[outbox.OccurredAt])
	}
	r.exec(`DELETE FROM outbox WHERE id = 4`) // the table is read again
	r.follow()
	require.Len(t, r.events(), 4, "rows without an event_id are known as well")

	r.finish("crm", everything)
	require.Equal(t, int64(2), r.trim(), "all but the newest of the three")
}

// cutOff is a source that fails at its n-th read.
type cutOff struct {
	intake.Source
	left int
}

func (c *cutOff) Read(ctx context.Context, from int64) (intake.Batch, error) {
	if c.left--; c.left == 0 {
		return intake.Batch{}, errors.New("cut off")
	}
	return c.Source.Read(ctx, from)
}

// TestInterruptedFromNowStillSkips: a first start that was to leave out what is there, and ended halfway,
// does not make the next one deliver the rest.
func TestInterruptedFromNowStillSkips(t *testing.T) {
	t.Parallel()
	r := newRig(t, store.Options{})
	for range 1200 {
		r.insert("1", "{}")
	}
	in, err := intake.New(r.db, r.log, &cutOff{Source: r.file, left: 2}, intake.Options{From: intake.Now})
	require.NoError(t, err)
	_, err = in.Step(t.Context())
	require.NoError(t, err)
	_, err = in.Step(t.Context())
	require.ErrorContains(t, err, "cut off")
	r.begin(intake.Options{From: intake.Now})
	r.follow()
	require.Empty(t, r.events())
	r.insert("1", `"new"`)
	r.follow()
	require.Equal(t, []string{`"new"`}, r.events())
}

// TestFromNowEndsWithItsRows: the table is emptied and filled again while its old rows are being
// skipped. The new rows have the same numbers, and are delivered.
func TestFromNowEndsWithItsRows(t *testing.T) {
	t.Parallel()
	r := newRig(t, store.Options{})
	r.insert("1", `"old"`)
	r.insert("1", `"old too"`)
	cutOffStart := func() error {
		in, err := intake.New(r.db, r.log, &cutOff{Source: r.file, left: 1}, intake.Options{From: intake.Now})
		require.NoError(t, err)
		_, err = in.Step(t.Context())
		return err
	}
	require.ErrorContains(t, cutOffStart(), "cut off")
	r.exec(`DELETE FROM outbox; DELETE FROM sqlite_sequence`)
	r.insert("2", `"new"`)
	r.insert("2", `"new too"`)
	require.NoError(t, cutOffStart(), "no old row is left to skip, so no audit is due")
	r.begin(intake.Options{From: intake.Now})
	r.follow()
	require.Equal(t, []string{`"new"`, `"new too"`}, r.events())
}

// TestFromNowSkipsAnyID: also ids of 0 and below, which the cursor never visits.
func TestFromNowSkipsAnyID(t *testing.T) {
	r := newRig(t, store.Options{})
	r.exec(`INSERT INTO outbox (id, aggregate_type, aggregate_id, type, payload) VALUES (-5, 'order', 1, 'T', '1'), (0, 'order', 1, 'T', '2')`)
	r.begin(intake.Options{From: intake.Now})
	r.follow()
	r.insert(1, `3`)
	r.follow()
	require.Equal(t, []string{`3`}, r.events())
}
