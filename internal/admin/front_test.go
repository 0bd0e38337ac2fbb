package admin_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/parked"
	"outlog/node"
	"outlog/store"
)

// TestNamedEventGoesBeforeAFailingBacklog lets every event fail until the circuit breaker allows only probes.
// The operator then corrects one.
func TestNamedEventGoesBeforeAFailingBacklog(t *testing.T) {
	const backlog, corrected, poll = 300, "corrected", time.Second

	for _, test := range testkit.Sample([]struct {
		name       string
		isApply    bool
		failedFor  time.Duration
		latency    time.Duration
		retryAfter time.Duration
	}{
		{name: "while untried events wait", failedFor: 40 * time.Second},
		{name: "when all events have failed", failedFor: 6 * time.Minute},
		{name: "with a slow receiver", failedFor: 6 * time.Minute, latency: 5 * time.Second},
		{name: "during a Retry-After", failedFor: 25 * time.Minute, retryAfter: 10 * time.Minute},
		{name: "with an Apply handler", isApply: true, failedFor: 40 * time.Second},
	}) {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var hasArrived atomic.Bool
				send := func(_ context.Context, e consumer.Event[string]) error {
					if e.Data == corrected {
						hasArrived.Store(true)
						return nil
					}
					time.Sleep(test.latency)
					if test.retryAfter > 0 {
						return consumer.Throttled(errors.New("429 too many requests"), test.retryAfter)
					}
					return errors.New("422 unknown customer")
				}
				route := consumer.Do("Placed", send)
				if test.isApply {
					route = consumer.Apply("Placed", func(ctx context.Context, _ *store.Tx, e consumer.Event[string]) error { return send(ctx, e) })
				}

				f := newAdminFixture(t)
				aggregates := make([]string, backlog)
				for i := range aggregates {
					aggregates[i] = strconv.Itoa(i)
				}
				f.append(aggregates...)
				time.Sleep(time.Second)
				_, stop := f.run(node.Options{NoBroker: true, Synchronous: "NORMAL", Logger: slog.New(slog.DiscardHandler)},
					consumer.Options{Name: "crm", Start: consumer.Beginning, Poll: poll, Routes: []consumer.Route{route}})
				defer stop()
				time.Sleep(test.failedFor)

				id := f.queryString(`SELECT event_id FROM outlog_parked WHERE state = 'retrying' AND failed_at > 0 ORDER BY position DESC LIMIT 1`)
				result, err := admin.Correct(t.Context(), f.operatorDB, id, "crm", fmt.Appendf(nil, "%q", corrected), "")
				require.NoError(t, err)
				require.Equal(t, 1, result.Count)

				// The consumer notices the command at its next poll, and a probe may be in flight then.
				time.Sleep(poll + test.latency + 500*time.Millisecond)
				require.True(t, hasArrived.Load())
			})
		})
	}
}

func TestNamedEventStaysInFrontWhenItsClaimIsReleased(t *testing.T) {
	f, ctx := newAdminFixture(t), t.Context()
	f.append("a", "b")
	f.park("crm", "a/1 retrying", "b/1 dead")
	queue, named := parked.Queue{Consumer: "crm"}, f.eventID("b/1")
	_, err := admin.Retry(ctx, f.operatorDB, admin.Selector{EventID: named}, "")
	require.NoError(t, err)

	require.NoError(t, f.operatorDB.Update(ctx, func(tx *store.Tx) error {
		return errors.Join(queue.MarkRunning(ctx, tx, named, false), queue.Release(ctx, tx, []string{named}))
	}))

	due, err := queue.Due(ctx, f.operatorDB.Reader(), time.Now(), 1)
	require.NoError(t, err)
	require.Equal(t, named, due[0].EventID)
}
