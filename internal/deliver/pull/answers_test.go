package pull

import (
	"errors"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/kind"
	"outlog/internal/engine/dispatch"
)

// lease hands e to a worker for 10 s, and returns its receipt and the result of Send.
func (f *pullFixture) lease(t *testing.T, e kind.Event) (receipt string, result <-chan dispatch.Result) {
	t.Helper()
	results := make(chan dispatch.Result, 1)
	time.AfterFunc(time.Millisecond, func() { results <- f.Send(t.Context(), e) })

	got, _ := f.pull(t, "?lease=10s")
	require.Len(t, got, 1)
	return got[0], results
}

// answer sends a request for a receipt, and returns the status. fields follows the receipt in the body.
func (f *pullFixture) answer(t *testing.T, action, receipt, fields string) int {
	t.Helper()
	status, _ := f.post(t, "/pull/reports/"+action, `{"receipts":["`+receipt+`"]`+fields+`}`)
	return status
}

func (f *pullFixture) restart(t *testing.T) *pullFixture {
	f.kill()
	return openPullFixtureIn(t, f.env)
}

func (f *pullFixture) fileText(t *testing.T) string {
	text, err := os.ReadFile(f.leaseFile.path)
	require.NoError(t, err)
	return string(text)
}

// runWithQueue runs a subtest in virtual time.
func runWithQueue(t *testing.T, name string, test func(t *testing.T, f *pullFixture)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(t, newPullFixture(t)) })
	})
}

// reopenWith restarts a queue with a changed environment.
func (f *pullFixture) reopenWith(t *testing.T, change func(env *kind.Env)) *pullFixture {
	env := f.env
	change(&env)
	f.kill()
	return openPullFixtureIn(t, env)
}

func allAreClosed(env *kind.Env) {
	env.ClosedEvents = func(eventIDs []string) ([]string, error) { return eventIDs, nil }
}

func TestAnswerIsKeptUntilItIsRecorded(t *testing.T) {
	for _, c := range []struct {
		name, action, fields string
		wantVerdict          dispatch.Verdict
		wantDelay            time.Duration
	}{
		{name: "success", action: "ack", wantVerdict: dispatch.Delivered},
		{name: "failure", action: "nack", wantVerdict: dispatch.Failed},
		{name: "permanent failure", action: "nack", fields: `,"dead":true`, wantVerdict: dispatch.Dead},
		{name: "postponement", action: "nack", fields: `,"after":"1m"`, wantVerdict: dispatch.Later, wantDelay: time.Minute},
		{name: "outage", action: "nack", fields: `,"outcome":"outage"`, wantVerdict: dispatch.Outage},
		{name: "rate limit", action: "nack", fields: `,"outcome":"limit"`, wantVerdict: dispatch.RateLimited},
		{
			name: "rate limit with a delay", action: "nack", fields: `,"outcome":"limit","after":"8s"`,
			wantVerdict: dispatch.RateLimited, wantDelay: 8 * time.Second,
		},
	} {
		runWithQueue(t, c.name, func(t *testing.T, f *pullFixture) {
			receipt, results := f.lease(t, event)
			require.Equal(t, 200, f.answer(t, c.action, receipt, c.fields))
			result := <-results
			require.Equal(t, c.wantVerdict, result.Verdict)
			require.Equal(t, c.wantDelay, result.After)

			f = f.restart(t).restart(t)
			require.Equal(t, []string{event.ID}, f.Leased())
			require.Equal(t, result, f.Send(t.Context(), event))

			f.Recorded(event.ID)
			f = f.restart(t)
			require.Equal(t, NoWorker, f.Send(t.Context(), event), "the answer does not count for the next delivery")
			require.Equal(t, 200, f.answer(t, c.action, receipt, c.fields), "a repeat is harmless")
		})
	}

	runWithQueue(t, "an ack before the dispatcher has sent the event", func(t *testing.T, f *pullFixture) {
		receipt, _ := f.lease(t, event)
		f = f.restart(t)
		require.Equal(t, 200, f.answer(t, "ack", receipt, ""))

		require.Equal(t, resultAcknowledged, f.restart(t).Send(t.Context(), event))
	})
	runWithQueue(t, "a failure is not counted twice", func(t *testing.T, f *pullFixture) {
		receipt, _ := f.lease(t, event)
		f.answer(t, "nack", receipt, "")

		retry := event
		retry.Attempts = 1
		require.Equal(t, NoWorker, f.restart(t).Send(t.Context(), retry))
	})
	runWithQueue(t, "the answer for a finished event is dropped", func(t *testing.T, f *pullFixture) {
		receipt, _ := f.lease(t, event)
		f.answer(t, "ack", receipt, "")

		f = f.reopenWith(t, allAreClosed)
		time.Sleep(2 * watchInterval)
		require.Equal(t, NoWorker, f.Send(t.Context(), event))
	})
	runWithQueue(t, "a recorded error leaves the file", func(t *testing.T, f *pullFixture) {
		receipt, _ := f.lease(t, event)
		f.answer(t, "nack", receipt, `,"error":"no such card"`)
		f.Recorded(event.ID)

		time.Sleep(maxStaleTextAge + 2*watchInterval)
		require.NotContains(t, f.fileText(t), "no such card")
	})
}

func TestAnswerAfterTheLease(t *testing.T) {
	expire := func(t *testing.T, f *pullFixture, e kind.Event) (receipt string) {
		receipt, results := f.lease(t, e)
		require.Equal(t, resultLeaseExpired, <-results)
		return receipt
	}

	runWithQueue(t, "an ack counts, also after a restart", func(t *testing.T, f *pullFixture) {
		receipt := expire(t, f, event)
		f = f.restart(t)

		require.Equal(t, 200, f.answer(t, "ack", receipt, ""))
		require.True(t, f.HasLateAnswers())
		f.Recorded(event.ID) // That is the expiry.
		require.Equal(t, resultAcknowledged, f.Send(t.Context(), event))
	})
	runWithQueue(t, "a failure uses no second attempt", func(t *testing.T, f *pullFixture) {
		require.Equal(t, 200, f.answer(t, "nack", expire(t, f, event), ""))
		require.Equal(t, dispatch.Requeued, f.Send(t.Context(), event).Verdict)
	})
	runWithQueue(t, "not once the job is handed out again", func(t *testing.T, f *pullFixture) {
		receipt := expire(t, f, event)
		f.lease(t, event)

		require.Equal(t, 409, f.answer(t, "ack", receipt, ""))
		require.Equal(t, 409, f.restart(t).answer(t, "ack", receipt, ""))
	})
	runWithQueue(t, "not after the last attempt", func(t *testing.T, f *pullFixture) {
		last := event
		last.IsLastAttempt = true
		require.Equal(t, 409, f.answer(t, "ack", expire(t, f, last), ""))
	})
	runWithQueue(t, "not for a job that is given up", func(t *testing.T, f *pullFixture) {
		receipt := expire(t, f, event)
		require.Equal(t, 409, f.reopenWith(t, allAreClosed).answer(t, "ack?max=1", receipt, ""))
	})
	runWithQueue(t, "not if an operator has ended the lease", func(t *testing.T, f *pullFixture) {
		receipt := expire(t, f, event)
		f = f.reopenWith(t, func(env *kind.Env) {
			env.EndedLeases = func([]string) map[string]time.Time { return map[string]time.Time{event.ID: time.Now()} }
		})
		require.Equal(t, 409, f.answer(t, "ack", receipt, ""))
	})
	runWithQueue(t, "the worker waits while the log cannot be read", func(t *testing.T, f *pullFixture) {
		receipt := expire(t, f, event)
		f = f.reopenWith(t, func(env *kind.Env) {
			env.ClosedEvents = func([]string) ([]string, error) { return nil, errors.New("disk I/O error") }
		})
		require.Equal(t, 503, f.answer(t, "ack", receipt, ""))
	})
}

func TestRenewals(t *testing.T) {
	runWithQueue(t, "frequent ones rarely write", func(t *testing.T, f *pullFixture) {
		receipt, results := f.lease(t, event)

		texts := map[string]bool{}
		for range 20 {
			time.Sleep(time.Second)
			require.Equal(t, 200, f.answer(t, "extend?lease=10s", receipt, ""))
			texts[f.fileText(t)] = true
		}
		require.Len(t, texts, 5, "the lease, and a line for each half of it")
		require.Empty(t, results)
	})
	runWithQueue(t, "a rare one is stored", func(t *testing.T, f *pullFixture) {
		receipt, _ := f.lease(t, event)
		f.answer(t, "extend?lease=1h", receipt, "")
		time.Sleep(time.Minute)
		f.answer(t, "extend?lease=1h", receipt, "")

		f = f.restart(t)
		time.Sleep(time.Hour - time.Second)
		require.Equal(t, 200, f.answer(t, "extend", receipt, ""))
	})
}

func TestDrain(t *testing.T) {
	runWithQueue(t, "it ends with the last answer, and hands out nothing", func(t *testing.T, f *pullFixture) {
		receipt, _ := f.lease(t, event)
		drained := f.Drain()

		began := time.Now()
		other := kind.Event{ID: "other", Body: event.Body}
		time.AfterFunc(time.Second, func() { f.Send(t.Context(), other) })
		got, _ := f.pull(t, "?wait=2s")
		require.Empty(t, got)
		require.Equal(t, 2*time.Second, time.Since(began), "a worker would otherwise poll in a busy loop")
		require.False(t, kind.IsClosed(drained))

		f.answer(t, "ack", receipt, "")
		require.True(t, kind.IsClosed(drained))
	})
}
