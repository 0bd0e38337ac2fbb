package health_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/dev/testkit"
	"outlog/manage"
	"outlog/node"
	"outlog/outlogtest"
)

var (
	job        = event.Define[int]("document", "Job")
	errPlain   = errors.New("the receiver answers 502")
	errRefused = consumer.Outage(errors.New("connection refused"))
)

// jobNode is a node with one consumer, and a recipient of its alarms.
type jobNode struct {
	*outlogtest.Node
	t *testing.T

	mu       sync.Mutex
	messages []string
}

type jobHandler = func(context.Context, consumer.Event[int]) error

func startJobNode(t *testing.T, opts consumer.Options, do jobHandler) *jobNode {
	opts.Name = "jobs"
	opts.Start = consumer.Beginning
	opts.BackoffMin, opts.BackoffMax = 10*time.Second, time.Hour
	opts.Routes = []consumer.Route{job.Do(do)}

	n := &jobNode{t: t}
	send := func(_ context.Context, message manage.Message) error {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.messages = append(n.messages, message.Text)
		return nil
	}
	n.Node = outlogtest.New(t,
		outlogtest.With(node.Options{NoBroker: true, Logger: slog.New(slog.DiscardHandler)}),
		outlogtest.Handle(opts),
		outlogtest.Setup(func(n *node.Node) error { return manage.Notify(n, manage.NotifyOptions{Send: send}) }))
	return n
}

// add appends a job for each of count aggregates, and lets a second pass.
func (n *jobNode) add(prefix string, count int) {
	for i := range count {
		n.MustAppend(job.Event(fmt.Sprint(prefix, i), i))
	}
	time.Sleep(time.Second)
}

// stallsWithin reports whether the node is not ready at some time of a period.
func (n *jobNode) stallsWithin(period time.Duration) bool {
	for range period / (5 * time.Second) {
		time.Sleep(5 * time.Second)
		if len(n.NotReady(n.t.Context())) > 0 {
			return true
		}
	}
	return false
}

func (n *jobNode) takeMessages() (messages []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	messages, n.messages = n.messages, nil
	return messages
}

// after returns err after a delay, unless ctx ends first.
func after(ctx context.Context, delay time.Duration, err error) error {
	select {
	case <-time.After(delay):
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func TestLongJobsExcuseAStall(t *testing.T) {
	const jobTime = 2 * time.Minute
	for _, c := range testkit.Sample([]struct {
		name       string
		jobs       int
		failing    int // The first attempts of so many jobs fail.
		failsAfter time.Duration
		err        error
	}{
		{name: "one failure", jobs: 12, failing: 1, failsAfter: time.Second, err: errPlain},
		{name: "one failure, and no job follows", jobs: 4, failing: 1, failsAfter: 50 * time.Second, err: errPlain},
		{name: "several late failures", jobs: 12, failing: 3, failsAfter: 100 * time.Second, err: errPlain},
		{name: "many quick failures", jobs: 40, failing: 24, failsAfter: time.Second, err: errPlain},
		{name: "an outage", jobs: 12, failing: 1, failsAfter: time.Second, err: errRefused},
	}) {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var hasFailed sync.Map
				n := startJobNode(t, consumer.Options{HandlerTimeout: time.Hour}, func(ctx context.Context, e consumer.Event[int]) error {
					if _, isRetry := hasFailed.LoadOrStore(e.ID, true); e.Data < c.failing && !isRetry {
						return after(ctx, c.failsAfter, c.err)
					}
					return after(ctx, jobTime, nil)
				})

				n.add("doc-", c.jobs)
				require.False(t, n.stallsWithin(jobTime))
			})
		})
	}
}

func TestAttemptsThatKeepFailingExcuseNoStall(t *testing.T) {
	for _, c := range testkit.Sample([]struct {
		name       string
		jobs       int
		failsAfter time.Duration
		err        error
		within     time.Duration
	}{
		{name: "timeouts", jobs: 40, failsAfter: time.Hour, within: 50 * time.Second},
		{name: "slow errors", jobs: 40, failsAfter: 7300 * time.Millisecond, err: errPlain, within: 45 * time.Second},
		{name: "a slow outage of one event", jobs: 1, failsAfter: 9 * time.Second, err: errRefused, within: 50 * time.Second},
	}) {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startJobNode(t, consumer.Options{HandlerTimeout: 30 * time.Second}, func(ctx context.Context, _ consumer.Event[int]) error {
					return after(ctx, c.failsAfter, c.err)
				})

				n.add("doc-", c.jobs)
				time.Sleep(c.within)
				for range 6 {
					require.True(t, n.stallsWithin(5*time.Second))
				}
			})
		})
	}
}

// failingUnlessHealthy succeeds only for the tenant "healthy".
func failingUnlessHealthy(delay time.Duration, err error) jobHandler {
	return func(ctx context.Context, e consumer.Event[int]) error {
		if strings.HasPrefix(e.AggregateID, "healthy:") {
			return nil
		}
		return after(ctx, delay, err)
	}
}

var withTenants = consumer.Options{TenantConcurrency: 4, HandlerTimeout: 5 * time.Second}

func TestWhichFailuresOfTenantsAreAStall(t *testing.T) {
	throttled := consumer.Throttled(errPlain, 10*time.Minute)
	for _, c := range testkit.Sample([]struct {
		name     string
		err      error
		prefixes string // Each gets 12 events, in this order.
		isStall  bool
	}{
		{name: "one is down", err: errRefused, prefixes: "healthy: acme:"},
		{name: "one is throttled", err: throttled, prefixes: "healthy: acme:"},
		{name: "one fails, and another succeeds", err: errPlain, prefixes: "acme: healthy:"},
		{name: "one is broken, and another goes down", err: errRefused, prefixes: "acme: healthy: globex:"},
		{name: "one fails, and no other is tried", err: errPlain, prefixes: "healthy: acme:", isStall: true},
		{name: "two are down", err: errRefused, prefixes: "healthy: acme: globex:", isStall: true},
		{name: "one is broken, and another fails", err: errPlain, prefixes: "acme: healthy: globex:", isStall: true},
		{name: "ids without a colon are down", err: errRefused, prefixes: "healthy: doc-", isStall: true},
	}) {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startJobNode(t, withTenants, failingUnlessHealthy(0, c.err))

				for prefix := range strings.FieldsSeq(c.prefixes) {
					n.add(prefix, 12)
				}
				require.Equal(t, c.isStall, n.stallsWithin(45*time.Second))

				n.Reopen(t.Context())
				require.Equal(t, c.isStall, n.stallsWithin(45*time.Second), "after a restart")
			})
		})
	}
}

func TestJobFromBeforeAnOutageDoesNotHideIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		opts := consumer.Options{TenantConcurrency: 4, HandlerTimeout: time.Minute}
		n := startJobNode(t, opts, func(ctx context.Context, e consumer.Event[int]) error {
			if e.AggregateID == "early:0" {
				return after(ctx, 12*time.Second, nil)
			}
			return errRefused
		})

		n.add("early:", 1)
		for _, prefix := range []string{"acme:", "globex:", "initech:"} {
			n.add(prefix, 3)
		}

		require.True(t, n.stallsWithin(time.Minute))
	})
}

func TestHangingTenantWithUnreadBacklogIsNoStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startJobNode(t, withTenants, failingUnlessHealthy(time.Hour, nil))

		n.add("acme:", 60)
		time.Sleep(10 * time.Second)
		n.add("healthy:", 1)

		require.False(t, n.stallsWithin(6*time.Minute))
	})
}

// The last success has begun before the provider went down, so it does not show that the other tenant is broken.
func TestProviderThatGoesDownDuringACallIsAStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isDown atomic.Bool
		n := startJobNode(t, withTenants, func(ctx context.Context, _ consumer.Event[int]) error {
			if isDown.Load() {
				return errRefused
			}
			return after(ctx, 3*time.Second, nil)
		})

		n.add("globex:", 1)
		isDown.Store(true)
		n.add("acme:", 2)
		time.Sleep(2 * time.Second)
		n.add("globex:", 2)

		require.True(t, n.stallsWithin(45*time.Second))
	})
}

func TestEachBrokenTenantCausesOneMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startJobNode(t, withTenants, failingUnlessHealthy(0, errPlain))

		for _, tenant := range []string{"acme", "globex"} {
			n.add(tenant+":", 2)
			n.add("healthy:", 1)
			time.Sleep(6 * time.Minute)

			messages := n.takeMessages()
			require.Len(t, messages, 1)
			require.Contains(t, messages[0], "the tenant "+tenant+" has had no success")
		}

		n.Reopen(t.Context())
		time.Sleep(time.Minute)
		require.Empty(t, n.takeMessages())
	})
}

func TestTenantWithOneBadEventIsNotBroken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startJobNode(t, withTenants, func(_ context.Context, e consumer.Event[int]) error {
			if e.AggregateID == "acme:bad0" {
				return errPlain
			}
			return nil
		})

		n.add("acme:bad", 1)
		n.add("healthy:", 1)
		require.Contains(t, fmt.Sprint(n.Health(t.Context())), "the tenant acme")

		n.add("acme:good", 1)
		time.Sleep(40 * time.Second)
		n.add("healthy:", 1)
		require.NotContains(t, fmt.Sprint(n.Health(t.Context())), "the tenant acme")
	})
}
