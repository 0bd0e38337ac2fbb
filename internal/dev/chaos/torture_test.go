package chaos

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/examples/orders"
)

// TestExpectedAfterRestore works out what must be there after older copies of
// the database were put back.
func TestExpectedAfterRestore(t *testing.T) {
	at := func(second int) time.Time { return time.Unix(int64(second), 0) }
	told := func(event, order string, run, second int) receipt {
		return receipt{response{orders.Receipt{OrderID: order, EventID: event}, run}, at(second)}
	}
	rec := func(placed []receipt, cancelled ...receipt) *orderRecord {
		return &orderRecord{placed: placed, cancelled: cancelled}
	}
	// Run 1 ends with a restore of a copy that was begun at second 10, run 3 with the
	// loss of a file that held an event older than the copy of second 20.
	restores := []restore{
		{generation: 1, backupStartedAt: at(10), remaining: map[string]bool{"in the copy": true}},
		{generation: 3, backupStartedAt: at(20), remaining: map[string]bool{"left": true}, atRisk: map[string]bool{"left": true, "taken": true}},
	}
	for name, c := range map[string]struct {
		record *orderRecord
		want   string // of the order that is expected: its id and event id
		cancel bool
		gone   []string
		twice  int
	}{
		"before the copy":      {record: rec([]receipt{told("e", "o", 1, 9)}), want: "o e"},
		"while it was made":    {record: rec([]receipt{told("in the copy", "o", 1, 11)}), want: "o in the copy"},
		"after the copy":       {record: rec([]receipt{told("e", "o", 1, 11)}), gone: []string{"e"}},
		"after the restore":    {record: rec([]receipt{told("e", "o", 2, 12)}), want: "o e"},
		"again, after it":      {record: rec([]receipt{told("e", "o", 1, 11), told("f", "p", 2, 12)}), want: "p f", gone: []string{"e"}},
		"two orders for a key": {record: rec([]receipt{told("e", "o", 1, 8), told("f", "p", 1, 9)}), want: "p f", twice: 1},
		"cancelled":            {record: rec([]receipt{told("e", "o", 1, 8)}, told("c", "o", 1, 9)), want: "o e", cancel: true},
		"cancellation undone":  {record: rec([]receipt{told("e", "o", 1, 9)}, told("c", "o", 1, 11)), want: "o e", gone: []string{"c"}},
		"older, and left":      {record: rec([]receipt{told("left", "o", 3, 19)}), want: "o left"},
		"older, and taken":     {record: rec([]receipt{told("taken", "o", 3, 19)}), gone: []string{"taken"}},
		"gone before the loss": {record: rec([]receipt{told("e", "o", 3, 19)}), want: "o e"},
		"newer, and taken":     {record: rec([]receipt{told("e", "o", 3, 21)}), gone: []string{"e"}},
		"after the loss":       {record: rec([]receipt{told("e", "o", 4, 22)}), want: "o e"},
	} {
		t.Run(name, func(t *testing.T) {
			e := (&tortureLoad{records: []*orderRecord{c.record}}).expected(restores)
			var got []string
			for _, o := range e.orders {
				got = append(got, o.id+" "+o.eventID)
				require.Equal(t, c.cancel, o.shouldCancel)
			}
			require.Equal(t, c.want, strings.Join(got, ", "))
			require.ElementsMatch(t, c.gone, e.rolledBack)
			require.Equal(t, c.twice, e.duplicates)
		})
	}
}

// TestExpectExitAfter: a service that has lost its database must accept nothing more and
// end with an error.
func TestExpectExitAfter(t *testing.T) {
	for name, c := range map[string]struct {
		goOn time.Duration // how long the service accepts orders
		end  time.Duration // when it ends
		err  error         // how
		want string
	}{
		"ends":             {end: 6 * time.Second, err: errors.New("exit status 1")},
		"accepts answers":  {goOn: time.Second, end: 6 * time.Second, err: errors.New("exit status 1")},
		"did not notice":   {goOn: time.Minute, end: time.Hour, want: "accepted orders"},
		"noticed too late": {goOn: 5 * time.Second, end: 6 * time.Second, err: errors.New("exit status 1"), want: "accepted orders"},
		"hangs":            {end: time.Hour, want: "still runs"},
		"ends as if asked": {end: time.Second, want: "without an error"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				server := NewServer(t.TempDir())
				trial := &faultInjector{server: server, load: &tortureLoad{}}
				p := &process{exited: make(chan struct{}), exitErr: c.err}
				server.setProcess(p)
				taken := false
				err := trial.expectExitAfter(t.Context(), func() error {
					taken = true
					time.AfterFunc(c.end, func() { close(p.exited) })
					for at := 300 * time.Millisecond; at < c.goOn; at += 300 * time.Millisecond {
						time.AfterFunc(at, func() { trial.load.accepted.Add(1) })
					}
					return nil
				})
				require.True(t, taken)
				if c.want == "" {
					require.NoError(t, err)
					return
				}
				require.ErrorContains(t, err, c.want)
			})
		})
	}
}

// TestScheduleRepeats: a seed gives the same faults, and each kind has its turn.
func TestScheduleRepeats(t *testing.T) {
	deal := func(seed uint64) (steps []string) {
		s := newSchedule(seed)
		for range 2 * len(faultKinds) {
			step := s.next()
			steps = append(steps, step.kind.name, step.pause.String(), time.Duration(step.random.Int64()).String())
		}
		return steps
	}
	require.Equal(t, deal(7), deal(7))
	require.NotEqual(t, deal(7), deal(8))
	seven := deal(7)
	for _, k := range faultKinds {
		require.Contains(t, seven[:3*len(faultKinds)], k.name)
	}
}
