package outlogtest_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/node"
	"outlog/outlogtest"
)

func TestDelayOfAReminderIsNoBackoff(t *testing.T) {
	errBusy := errors.New("busy")
	refusals := map[string]error{
		"throttled": consumer.Throttled(errBusy, time.Second),
		"postponed": consumer.Later(errBusy, 0),
	}

	for name, refusal := range refusals {
		t.Run(name, func(t *testing.T) {
			withoutDelay := timeUntilRetry(t, 0, refusal)
			withDelay := timeUntilRetry(t, 5*time.Minute, refusal)

			require.InDelta(t, withoutDelay.Seconds(), withDelay.Seconds(), 1)
		})
	}
}

// timeUntilRetry returns the time between the first call for an event, which is refused, and the second.
func timeUntilRetry(t *testing.T, delay time.Duration, refusal error) (wait time.Duration) {
	synctest.Test(t, func(t *testing.T) {
		reminderDue := event.Define[int]("parcel", "ReminderDue")
		calls := make(chan time.Time, 10)
		remind := reminderDue.Do(func(ctx context.Context, _ consumer.Event[int]) error {
			calls <- time.Now()
			if len(calls) > 1 {
				return nil
			}
			consumer.Report(ctx, consumer.Response{Status: 429})
			return refusal
		})
		n := outlogtest.New(t, outlogtest.With(node.Options{NoBroker: true}),
			outlogtest.Handle(consumer.Options{Name: "sms", Start: consumer.Beginning, Routes: []consumer.Route{remind}}))

		reminder := reminderDue.Event("1", 1)
		if delay > 0 {
			reminder.NotBefore = time.Now().Add(delay)
		}
		n.MustAppend(reminder)
		time.Sleep(4*delay + time.Minute)

		require.Len(t, calls, 2)
		first := <-calls
		wait = (<-calls).Sub(first)
	})
	return wait
}
