package outlogtest_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
	"outlog/target"
)

// addFailingConsumer adds a consumer as a service's own constructor would, and gives it one event.
func addFailingConsumer(t *testing.T, n *outlogtest.Node, opts consumer.Options) (calls *atomic.Int64) {
	calls = new(atomic.Int64)
	opts.Name = "failing"
	opts.Start = consumer.Beginning
	opts.Routes = []consumer.Route{consumer.Do("Failed", func(context.Context, consumer.Event[int]) error {
		calls.Add(1)
		return errors.New("no such table")
	})}
	require.NoError(t, n.Handle(opts))
	n.MustAppend(outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Failed", Data: 1})
	return calls
}

func TestShortBackoffAppliesOnlyInRealTime(t *testing.T) {
	t.Parallel()
	callsWithinDrain := func(t *testing.T, opts consumer.Options) int64 {
		n := outlogtest.New(t, outlogtest.With(node.Options{NoBroker: true}))
		calls := addFailingConsumer(t, n, opts)
		n.Drain(t.Context())
		return calls.Load()
	}

	t.Run("real time uses all attempts", func(t *testing.T) {
		const defaultMaxAttempts = 25
		require.EqualValues(t, defaultMaxAttempts, callsWithinDrain(t, consumer.Options{}))
	})

	t.Run("an explicit backoff is kept", func(t *testing.T) {
		require.EqualValues(t, 1, callsWithinDrain(t, consumer.Options{BackoffMin: time.Hour}))
	})

	t.Run("virtual time keeps the default backoff", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			require.EqualValues(t, 10, callsWithinDrain(t, consumer.Options{}), "from 100 ms, doubling for a minute")
		})
	})
}

func TestTargetsGetTheShortBackoff(t *testing.T) {
	t.Parallel()
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusBadRequest)
	}))
	defer receiver.Close()

	n := outlogtest.New(t, outlogtest.With(node.Options{NoBroker: true}))
	targets, err := target.Add(t.Context(), n.Node, target.Options{
		Name:  "crm",
		Start: consumer.Beginning,
		To:    target.Webhook{URL: receiver.URL, Secrets: []string{"whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3"}},
	})
	require.NoError(t, err)
	defer targets.Close()

	n.MustAppend(teaOrder("1", 1))
	n.Drain(t.Context())
	n.Dead("crm", outbox.Event{AggregateID: "1"})
}

func TestDrainWaitsForACoarseClock(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		wholeSeconds := func() time.Time { return time.Now().Truncate(time.Second) }
		n := outlogtest.New(t, outlogtest.With(node.Options{NoBroker: true, Now: wholeSeconds}))
		const maxAttempts = 5
		calls := addFailingConsumer(t, n, consumer.Options{MaxAttempts: maxAttempts})

		n.Drain(t.Context())

		require.EqualValues(t, maxAttempts, calls.Load())
	})
}

// A provider goes down and comes back while the test moves its clock by hand. Each Drain returns
// soon. It leaves no due event behind, except those that an outage holds back.
func TestDrainWithAStoppedClock(t *testing.T) {
	t.Parallel()
	seed := testkit.Seed(t)
	for history := range uint64(testkit.Sized(4, 24)) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, history))
			chargeApplies, mailApplies := history%2 == 0, history/2%2 == 0
			playStoppedClock(t, random, chargeApplies, mailApplies)
		})
	}
}

func playStoppedClock(t *testing.T, random *rand.Rand, chargeApplies, mailApplies bool) {
	var elapsed atomic.Int64
	clock := func() time.Time { return time.Unix(1_800_000_000, elapsed.Load()) }
	n := outlogtest.New(t, outlogtest.With(node.Options{NoBroker: true, Now: clock}))

	var providerDown atomic.Bool
	route := func(eventType string, applies bool) consumer.Route {
		handle := func(context.Context, consumer.Event[int]) error {
			if eventType == "Charge" && providerDown.Load() {
				return consumer.Outage(errors.New("the provider is down"))
			}
			return nil
		}
		if !applies {
			return consumer.Do(eventType, handle)
		}
		return consumer.Apply(eventType, func(ctx context.Context, _ *store.Tx, e consumer.Event[int]) error {
			return handle(ctx, e)
		})
	}
	routes := []consumer.Route{route("Charge", chargeApplies), route("Mail", mailApplies)}
	require.NoError(t, n.Handle(consumer.Options{Name: "shop", Start: consumer.Beginning, Routes: routes}))

	events := map[outbox.Appended]outbox.Event{}
	for range 10 {
		providerDown.Store(random.IntN(2) == 0)
		for range random.IntN(5) {
			event := outbox.Event{
				AggregateType: "order",
				AggregateID:   fmt.Sprint(len(events)),
				Type:          []string{"Charge", "Mail"}[random.IntN(2)],
				NotBefore:     clock().Add(time.Duration(random.IntN(3)) * 20 * time.Second),
				Data:          1,
			}
			events[n.MustAppend(event)[0]] = event
		}
		elapsed.Add(int64(15 * time.Second))

		// Every event is due before this deadline, so a Drain that trusts the clock to move hangs.
		ctx, cancel := context.WithTimeout(testkit.Limited(t), time.Hour)
		n.Drain(ctx)
		cancel()

		for appended, event := range events {
			hasOwnBreaker := event.Type == "Mail" && mailApplies && !chargeApplies
			if providerDown.Load() && !hasOwnBreaker {
				continue
			}
			outcomes, err := consumer.Outcomes(t.Context(), n.Store().Reader(), appended.ID, appended.Position, event.Type)
			require.NoError(t, err)
			isDue := !event.NotBefore.After(clock())
			require.Equal(t, isDue, outcomes[0].State == "applied", "%+v: %+v", event, outcomes[0])
		}
	}
}
