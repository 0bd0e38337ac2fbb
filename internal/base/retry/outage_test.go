package retry

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// TestOutageLogsOnlyItsStartAndEnd: a repeated failure is logged twice: when it starts and when it ends.
func TestOutageLogsOnlyItsStartAndEnd(t *testing.T) {
	var log testkit.Lines
	var o Outage
	for range 2 {
		for _, err := range []error{errors.New("no such directory"), errors.New("no such directory"), nil, nil} {
			o.Report(t.Context(), log.Logger(), err, "it fails", "it works")
		}
	}
	require.Equal(t, 2, log.With("it fails"))
	require.Equal(t, 2, log.With("it works"))
}

// An outage keeps its beginning, takes over each new error, and waits longer and longer; the
// next one begins with a short wait again.
func TestOutageKeepsItsBeginning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var o Outage
		longest := func() (d time.Duration) {
			for range 200 {
				d = max(d, o.Delay(time.Second, time.Hour))
			}
			return d
		}
		for range 2 {
			began := time.Now()
			require.True(t, o.Fail(errors.New("refused")))
			require.LessOrEqual(t, longest(), time.Second)
			for range 5 {
				time.Sleep(time.Second)
				require.False(t, o.Fail(errors.New("no answer")))
			}
			require.Greater(t, longest(), 16*time.Second)
			since, reason := o.Status()
			require.Equal(t, began, since)
			require.Equal(t, "no answer", reason)

			after, was := o.End()
			require.True(t, was)
			require.Equal(t, 5*time.Second, after)
			since, reason = o.Status()
			require.Zero(t, since)
			require.Empty(t, reason)
			require.False(t, o.IsActive())
		}
	})
}
