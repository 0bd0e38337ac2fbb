package outbox_test

import (
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/outbox"
	"outlog/store"
)

// rest returns the positions of what a reader has not returned yet.
func rest(t *testing.T, r *outbox.Reader) (p []int64) {
	t.Helper()
	for more := true; more; {
		var found []outbox.Record
		var err error
		found, more, err = r.Next(t.Context())
		require.NoError(t, err)
		require.LessOrEqual(t, len(found), 200)
		for _, e := range found {
			p = append(p, e.Position)
		}
	}
	return p
}

// TestReader: 3000 events, a minute apart, of three aggregates and two types by
// turns: more than one read looks at.
func TestReader(t *testing.T) {
	t.Parallel()
	began := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	now := began
	db, log := open(t, store.Options{Synchronous: "NORMAL", Now: func() time.Time { return now }})
	appendSome := func(n int) {
		for range n {
			i := int(now.Sub(began)/time.Minute) + 1 // its position
			_, err := add(t, db, log, outbox.Event{AggregateType: "a", AggregateID: strconv.Itoa(i % 3), Type: fmt.Sprint("T", i%2), Data: 1})
			require.NoError(t, err)
			now = now.Add(time.Minute)
		}
	}
	appendSome(2998)
	_, err := add(t, db, log, outbox.Event{AggregateType: "a", AggregateID: "lone", Type: "T1", Data: 1})
	require.NoError(t, err)
	now = now.Add(time.Minute)
	appendSome(1)
	for name, c := range map[string]struct {
		after  int64
		filter outbox.Filter
		first  int64 // position
		step   int64 // from one to the next
	}{
		"all":             {step: 1, first: 1},
		"after":           {after: 2990, step: 1, first: 2991},
		"type":            {filter: outbox.Filter{Type: "T0"}, step: 2, first: 2},
		"since":           {filter: outbox.Filter{Since: began.Add(2990 * time.Minute)}, step: 1, first: 2991},
		"aggregate":       {filter: outbox.Filter{Aggregate: outbox.Aggregate{Type: "a", ID: "1"}}, step: 3, first: 1},
		"aggregate after": {after: 4, filter: outbox.Filter{Aggregate: outbox.Aggregate{Type: "a", ID: "1"}}, step: 3, first: 7},
		"all of them": {after: 1000, filter: outbox.Filter{Type: "T0", Aggregate: outbox.Aggregate{Type: "a", ID: "1"},
			Since: began.Add(2000 * time.Minute)}, step: 6, first: 2002}, // the first even one above 2000 with remainder 1
		"nobody": {filter: outbox.Filter{Aggregate: outbox.Aggregate{Type: "a", ID: "4"}}, step: 1, first: 1 << 40},
	} {
		t.Run(name, func(t *testing.T) {
			r := log.NewReader(c.after, c.filter)
			var want []int64
			for p := c.first; p <= 3000; p += c.step {
				want = append(want, p)
			}
			require.Equal(t, want, rest(t, r))
			require.EqualValues(t, 3000, r.Position(), "it has looked at all")
			require.Empty(t, rest(t, r))
		})
	}

	// An aggregate's events are not looked for in the log.
	for _, id := range []string{"lone", "nobody"} {
		r := log.NewReader(1, outbox.Filter{Aggregate: outbox.Aggregate{Type: "a", ID: id}})
		_, _, err := r.Next(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, 3000, r.Position(), id)
	}

	// Nor is the beginning of a time.
	for since := range 3002 / 7 {
		since *= 7
		r := log.NewReader(0, outbox.Filter{Since: began.Add(time.Duration(since) * time.Minute)})
		found, _, err := r.Next(t.Context())
		require.NoError(t, err)
		require.Len(t, found, min(200, max(0, 3000-since)))
		if since < 3000 {
			require.EqualValues(t, since+1, found[0].Position)
		}
	}

	// It goes on with what is appended.
	one := log.NewReader(0, outbox.Filter{Aggregate: outbox.Aggregate{Type: "a", ID: "1"}})
	require.Len(t, rest(t, one), 1000)
	appendSome(6)
	require.Equal(t, []int64{3001, 3004}, rest(t, one))

	// A reader that pruning has overtaken gets an error; one that starts at the oldest
	// event does not.
	slow, begin := log.NewReader(2, outbox.Filter{}), log.NewReader(0, outbox.Filter{})
	history := log.NewReader(0, outbox.Filter{Aggregate: outbox.Aggregate{Type: "a", ID: "1"}})
	_, _, err = history.Next(t.Context()) // positions up to 598
	require.NoError(t, err)
	require.NoError(t, tryPrune(t, db, log, 1000, outbox.Needs{NoRelay: true}))
	_, _, err = slow.Next(t.Context())
	require.ErrorIs(t, err, outbox.ErrPruned)
	require.ErrorContains(t, err, "below the prune horizon: 2; the log begins after position 1000")
	_, _, err = log.NewReader(999, outbox.Filter{}).Next(t.Context())
	require.ErrorIs(t, err, outbox.ErrPruned)
	require.Len(t, rest(t, log.NewReader(1000, outbox.Filter{})), 2006)
	_, _, err = history.Next(t.Context())
	require.ErrorIs(t, err, outbox.ErrPruned)
	require.Len(t, rest(t, begin), 2006)
	require.NoError(t, tryPrune(t, db, log, 3006, outbox.Needs{NoRelay: true}))
	_, _, err = slow.Next(t.Context())
	require.ErrorIs(t, err, outbox.ErrPruned, "also when the log is empty")
	require.Empty(t, rest(t, log.NewReader(3006, outbox.Filter{})))
	require.Empty(t, rest(t, log.NewReader(0, outbox.Filter{Aggregate: outbox.Aggregate{Type: "a", ID: "1"}})))
}

// TestReaderRefusesACursorBeyondTheHead: the log was restored from a backup, and a client comes back
// with a position that the log has never reached.
func TestReaderRefusesACursorBeyondTheHead(t *testing.T) {
	db, log := open(t, store.Options{})
	_, err := add(t, db, log, event("1"), event("2"))
	require.NoError(t, err)
	require.Empty(t, rest(t, log.NewReader(2, outbox.Filter{})))
	for _, r := range []*outbox.Reader{log.NewReader(3, outbox.Filter{}), log.Resume(3, outbox.Filter{Type: "Placed"})} {
		_, _, err = r.Next(t.Context())
		require.ErrorIs(t, err, outbox.ErrPruned)
		require.ErrorContains(t, err, "the log ends at position 2 and has never reached 3")
	}
}
