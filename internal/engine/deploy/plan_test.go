package deploy

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/engine/parked"
)

func TestPlan(t *testing.T) {
	const both = "release a:A,B; append A/x B/x B/y; "
	const split = "; release a:A b:B<a"

	for name, test := range map[string]struct {
		history, release string
		effects          []string
	}{
		"no change":                  {both + "work a", "a:A,B", nil},
		"a type that is new":         {both + "work a", "a:A,B,C", nil},
		"a removed route":            {both + "append A/y", "a:A", []string{"a set aside 2 B"}},
		"a removed consumer":         {both + "append A/y", "c:C", []string{"a kept 4"}},
		"a route returns":            {both + "release a:A", "a:A,B", []string{"a runs 2 B"}},
		"a route returns, overtaken": {both + "release a:A; append A/x; work a", "a:A,B", []string{"a overtaken 1 B", "a runs 1 B"}},
		"a route was absent":         {both + "work a; release a:A; append B/z; work a", "a:A,B", []string{"a missed 1 B"}},
		"a move without Formerly":    {both + "work a", "a:A b:B", []string{"b waits 2 a"}},

		"a backlog moves":             {both + "append A/y", "a:A b:B<a", []string{"b moved 2 B a"}},
		"finished events stay":        {both + "work a; append B/z", "a:A b:B<a", []string{"b done 2 B a", "b moved 1 B a"}},
		"a dead event stays dead":     {both + "fail a 3; work a", "a:A b:B<a", []string{"b done 1 B a", "b moved dead 1 B a"}},
		"a discard counts as done":    {both + "fail a 3; work a; discard a 3", "a:A b:B<a", []string{"b done 2 B a"}},
		"a wildcard takes over":       {both + "append A/y", "a:A b:B*<a", []string{"b moved 2 B a"}},
		"a rollback repeats nothing":  {both + "work a" + split + "; append B/z; work b", "a:A,B", []string{"a done 1 B b"}},
		"a shared route is not moved": {"release a:A,B b:B", "a:A b:B<a", []string{"b not moved 0 B a"}},

		"a reset spares a lost route": {both + "work a" + split + "; reset a 0; work a", "a:A,B", nil},
		"a replay moves":              {both + "work a; reset a 0", "a:A b:B<a", []string{"b moved 2 B a"}},
		"a replay moves back":         {both + "work a" + split + "; work b; reset b 0", "a:A,B", []string{"a moved 2 B b"}},

		"a pause moves":            {"release a:A,B; pause a", "a:A b:B<a", []string{"b pause moved 0 B a"}},
		"a pause moves back":       {"release a:A,B" + split + "; pause b", "a:A,B", []string{"a pause moved 0 B b"}},
		"a pause moves only once":  {"release a:A,B" + split + "; pause a", "a:A b:B<a", nil},
		"a pause is for its route": {"release a:A,B; pause a", "a:A,B c:C<a", nil},
		"a pending reset pauses":   {"release a:A,B; request a", "a:A b:B<a", []string{"b reset missed 0 B a"}},
		"a 410 stays":              {"release a:A,B; pause a " + string(parked.ByReceiver), "a:A b:B<a", nil},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.play(test.history)

			effects, err := r.release(test.release)

			require.NoError(t, err)
			require.ElementsMatch(t, test.effects, effects)
		})
	}
}

func TestTheSameWorkHasOneOwner(t *testing.T) {
	for name, test := range map[string]struct{ history, release string }{
		"with its former consumer": {"release a:A,B", "a:A,B b:B<a"},
		"through a wildcard":       {"release a:A,B1", "a:A,B1 b:B*<a"},
		"between two heirs":        {"release a:A,B", "a:A b:B<a c:B<a"},
		"after Formerly is gone":   {"release a:A,B; release a:A b:B<a", "a:A,B b:B"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.play(test.history)

			_, err := r.release(test.release)

			var refusal *Refusal
			require.ErrorAs(t, err, &refusal)
			require.Equal(t, SharedRoute, refusal.Cause)
		})
	}
}

func TestPastMovesWithItsRoute(t *testing.T) {
	r := newRig(t)
	r.play("release a:A,B; append B/x; work a; release a:A b:B<a c:B2")
	r.exec(`UPDATE outlog_consumers SET appends = 1 WHERE name = 'a'`)
	pastOf := func(name string) Past {
		past, err := ReadPast(t.Context(), r.db.Reader(), name)
		require.NoError(t, err)
		return past
	}

	require.Equal(t, Past{Start: 0, Appends: true}, pastOf("b"))
	require.False(t, pastOf("c").Appends)
}
