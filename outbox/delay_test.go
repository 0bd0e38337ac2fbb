package outbox_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/outbox"
	"outlog/store"
)

var noon = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

// TestNotBefore: what Append makes of it, and what a record says about it.
func TestNotBefore(t *testing.T) {
	t.Parallel()
	later := noon.Add(time.Hour)
	for name, c := range map[string]struct {
		at     time.Time
		header string // given beside it
		want   time.Time
		refuse string
	}{
		"none":                {},
		"later":               {at: later, want: later},
		"elsewhere":           {at: later.In(time.FixedZone("", 3600)), want: later},
		"to the nanosecond":   {at: later.Add(7), want: later.Add(7)},
		"past":                {at: noon.Add(-time.Hour), want: noon.Add(-time.Hour)},
		"as a header":         {header: "2026-03-01T14:00:00+01:00", want: later},
		"the latest":          {at: noon.Add(outbox.MaxDelay), want: noon.Add(outbox.MaxDelay)},
		"too late":            {at: noon.Add(outbox.MaxDelay + 1), refuse: "NotBefore"},
		"too late, by header": {header: "9999-03-01T14:00:00Z", refuse: "NotBefore"},
		"no time":             {header: "tomorrow", refuse: "Headers"},
		"twice":               {at: later, header: later.Format(time.RFC3339), refuse: "Headers"},
	} {
		t.Run(name, func(t *testing.T) {
			db, log := open(t, store.Options{Now: func() time.Time { return noon }})
			headers := map[string]string{"own": "1"}
			if c.header != "" {
				headers[outbox.NotBefore] = c.header
			}
			e := outbox.Event{ID: "01KJMDM600J2Q4C7X9D3S5V8B1", AggregateType: "order", AggregateID: "a", Type: "Reminded", Data: 1, Headers: headers, NotBefore: c.at}
			given := len(headers)
			for range 2 { // the second is the same event again
				out, err := add(t, db, log, e)
				if c.refuse != "" {
					var invalid *outbox.InvalidEventError
					require.ErrorAs(t, err, &invalid)
					require.Equal(t, c.refuse, invalid.Field)
					return
				}
				require.NoError(t, err)
				require.EqualValues(t, 1, out[0].Position)
			}
			require.Len(t, headers, given, "the caller's map is not touched")
			rec, err := log.Get(t.Context(), e.ID)
			require.NoError(t, err)
			at, err := rec.NotBefore()
			require.NoError(t, err)
			require.True(t, at.Equal(c.want), "%v, want %v", at, c.want)
			if c.want.After(noon) {
				require.Equal(t, c.want.Truncate(time.Microsecond).Sub(noon), rec.Wait(noon))
				require.True(t, rec.DueAt().Equal(c.want))
			} else {
				require.LessOrEqual(t, rec.Wait(noon), time.Duration(0))
				require.True(t, rec.DueAt().Equal(rec.CreatedAt))
			}
			h, err := rec.Headers()
			require.NoError(t, err)
			require.Equal(t, "1", h["own"])
		})
	}
}

// TestHandlerRepeatIgnoresNotBefore: a handler that is called again counts the time from
// another now, and finds its event. Under an id of the caller's it is another event.
func TestHandlerRepeatIgnoresNotBefore(t *testing.T) {
	db, log := open(t, store.Options{})
	input := outbox.Record{EventID: db.NewID(), CreatedAt: time.Now()}
	e := event("a")
	e.NotBefore = time.Now().Add(time.Hour)
	first, err := appendFrom(t, db, log, "c", input, e)
	require.NoError(t, err)
	e.NotBefore = e.NotBefore.Add(time.Second)
	again, err := appendFrom(t, db, log, "c", input, e)
	require.NoError(t, err)
	require.Equal(t, repeats(first...), again)
	e.ID = first[0].ID
	_, err = add(t, db, log, e)
	require.ErrorIs(t, err, outbox.ErrEventConflict)
}

// TestDamagedNotBefore: an invalid time causes no delay, and is reported.
func TestDamagedNotBefore(t *testing.T) {
	for _, raw := range []string{`{"not_before":"soon"}`, `{"not_before":`, `{"not_before":1}`} {
		r := outbox.Record{RawHeaders: raw, CreatedAt: noon}
		_, err := r.NotBefore()
		require.Error(t, err, raw)
		require.Zero(t, r.Wait(noon))
		require.Equal(t, noon, r.DueAt())
	}
	r := outbox.Record{RawHeaders: `{"note":"not_before is a header"}`}
	at, err := r.NotBefore()
	require.NoError(t, err)
	require.Zero(t, at)
}
