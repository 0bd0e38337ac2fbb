package run

import (
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/document"
	"outlog/internal/dev/testkit"
)

func once(t *testing.T, c *Config) Summary {
	t.Helper()
	r, err := Open(t.Context(), c, Options{Once: true, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	s, err := r.Once(t.Context())
	require.NoError(t, err)
	require.NoError(t, r.Close())
	return s
}

// TestOnce: each run attempts every due delivery once, however many fail and however short the
// back-off is. An aggregate's events follow each other within a run.
func TestOnce(t *testing.T) {
	a, crm, attempts := newApp(t), newReceiver(t), map[string]int{}
	answer := func(bad int) {
		crm.answer(func(e document.Event) int {
			if attempts[e.EventID]++; e.Type == "Bad" {
				return bad
			}
			return 200
		})
	}
	config := func(backoff string) *Config {
		return a.config(fmt.Sprintf("deliver:\n  crm: { webhook: %q, backoff: %s }\n  jobs: { pull: true }\n", crm.url, backoff))
	}
	for i := range 30 {
		a.emit(fmt.Sprint(i), "Bad", `{}`)
	}
	for _, order := range []string{"0", "good", "good", "good"} {
		a.emit(order, "Good", `{}`)
	}

	answer(422)
	s := once(t, config("1ms"))
	require.False(t, s.OK())
	require.EqualValues(t, 34, s.Imported)
	s.Targets[0].LastError = "" // it depends on which attempt was the last
	require.Equal(t, []TargetSummary{{Name: "crm", Delivered: 3, Failing: 30, Waiting: 1}, {Name: "jobs", IsPull: true, Waiting: 34}}, s.Targets)
	answer(200)
	require.Len(t, attempts, 33)
	for id, n := range attempts {
		require.Equal(t, 1, n, id)
	}

	s = once(t, config("1ms"))
	require.True(t, s.OK(), "a pull target does not count")
	require.Equal(t, TargetSummary{Name: "crm", Delivered: 31}, s.Targets[0])

	a.emit("late", "Bad", `{}`)
	answer(500)
	require.Equal(t, TargetSummary{Name: "crm", Failing: 1, LastError: "answered 500 Internal Server Error"}, once(t, config("1h")).Targets[0])
	answer(200)
	require.Equal(t, TargetSummary{Name: "crm", Failing: 1}, once(t, config("1h")).Targets[0], "a retry that is not due is not waited for")
}

// TestOnceReportsFailures: a failing or gone receiver, and an invalid row, fail the run.
func TestOnceReportsFailures(t *testing.T) {
	testkit.NeedsPrograms(t, "false")
	a, gone := newApp(t), newReceiver(t)
	gone.answer(func(document.Event) int { return 410 })
	for i := range 12 {
		a.emit(fmt.Sprint(i), "Placed", `{}`)
	}
	s := once(t, a.config(fmt.Sprintf("deliver:\n  gone: { webhook: %q }\n  down: { command: [\"false\"] }\n", gone.url)))
	for _, target := range s.Targets {
		require.False(t, Summary{Targets: []TargetSummary{target}}.OK(), target.Name)
		require.EqualValues(t, 12, target.Failing+target.Waiting, target.Name)
	}

	a = newApp(t)
	a.emit("", "Placed", `{}`)
	s = once(t, a.config(""))
	require.Equal(t, Summary{Invalid: 1}, s)
	require.False(t, s.OK())
}

// TestOnceStopsAtARateLimit: the refusals use up no attempts, and the next run sends the rest.
func TestOnceStopsAtARateLimit(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	a, crm := newApp(t), newReceiver(t)
	var refused atomic.Int64
	crm.answer(func(document.Event) int { refused.Add(1); return 429 })
	for i := range 200 {
		a.emit(fmt.Sprint(i), "Placed", `{}`)
		if i == 0 {
			once(t, a.config("")) // it decides where to begin
		}
	}
	c := a.config(fmt.Sprintf("deliver:\n  crm: { webhook: %q, backoff: 1ms }\n", crm.url))
	s := once(t, c)
	require.False(t, s.OK())
	require.Less(t, refused.Load(), int64(40))
	require.EqualValues(t, 200, s.Targets[0].Waiting+s.Targets[0].Failing)
	crm.answer(func(document.Event) int { return 200 })
	require.Equal(t, TargetSummary{Name: "crm", Delivered: 200}, once(t, c).Targets[0])
}
