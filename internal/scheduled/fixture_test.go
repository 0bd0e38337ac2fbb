package scheduled_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/manage"
	"outlog/node"
	"outlog/outlogtest"
	"outlog/schedule"
)

// The tests run in virtual time, which begins at midnight on the first of January 2000.

type run = consumer.Event[schedule.Run]

const (
	eachMinute = "* * * * *"
	eachNight  = "30 2 * * *"
	day        = 24 * time.Hour
)

var (
	pollDue   = event.Define[schedule.Run]("job", "PollDue")
	errDevice = errors.New("the device does not answer")
)

func inVirtualTime(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

// polling returns the options of a node with the schedule "poll".
func polling(cron string) node.Options {
	return node.Options{
		NoBroker:  true,
		Logger:    slog.New(slog.DiscardHandler),
		Schedules: []schedule.Options{{Name: "poll", Event: pollDue, Cron: cron, Location: time.UTC}},
	}
}

// skippingClock follows the virtual time, and can skip ahead, which saves a night of health checks.
type skippingClock struct{ skipped atomic.Int64 }

func (c *skippingClock) now() time.Time       { return time.Now().Add(time.Duration(c.skipped.Load())) }
func (c *skippingClock) skip(d time.Duration) { c.skipped.Add(int64(d)) }

// list is a slice that handlers may append to.
type list[T any] struct {
	mu    sync.Mutex
	items []T
}

func (l *list[T]) add(item T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.items = append(l.items, item)
}

func (l *list[T]) all() []T {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.items)
}

// job is a handler whose result a test sets.
type job struct {
	failure   atomic.Pointer[error]
	succeeded list[string] // the At of each run, as 15:04
	ids       list[string]
}

func failingJob(err error) *job {
	j := new(job)
	j.failure.Store(&err)
	return j
}

func (j *job) repair() { j.failure.Store(nil) }

func (j *job) handle(_ context.Context, e run) error {
	if err := j.failure.Load(); err != nil {
		return *err
	}
	j.succeeded.add(e.Data.At.Format("15:04"))
	j.ids.add(e.ID)
	return nil
}

func doRoute(name string, handle func(context.Context, run) error) consumer.Options {
	return withRoutes(name, pollDue.Do(handle))
}

func withRoutes(name string, routes ...consumer.Route) consumer.Options {
	return consumer.Options{Name: name, Start: consumer.Beginning, Routes: routes}
}

// handling keeps the backoff of production, unlike outlogtest.Handle.
func handling(opts consumer.Options) outlogtest.Option {
	return outlogtest.Setup(func(n *node.Node) error { return n.Handle(opts) })
}

func sendingTo(messages *list[manage.Message]) outlogtest.Option {
	return outlogtest.Setup(func(n *node.Node) error {
		return manage.Notify(n, manage.NotifyOptions{Send: func(_ context.Context, m manage.Message) error {
			messages.add(m)
			return nil
		}})
	})
}

// kindsOf returns "alarm", "update" or "all-clear" for each message.
func kindsOf(messages *list[manage.Message]) (kinds []string) {
	for _, m := range messages.all() {
		switch {
		case m.Alarm:
			kinds = append(kinds, "alarm")
		case m.AllClear:
			kinds = append(kinds, "all-clear")
		default:
			kinds = append(kinds, "update")
		}
	}
	return kinds
}

func failuresOf(t *testing.T, n *node.Node) (all []manage.Failure) {
	t.Helper()
	for failure, err := range manage.Failures(t.Context(), n, manage.Filter{}) {
		require.NoError(t, err)
		all = append(all, failure)
	}
	return all
}

func healthOf(t *testing.T, n *outlogtest.Node) string { return fmt.Sprint(n.Health(t.Context())) }

func count(t *testing.T, n *node.Node, query string, args ...any) (result int) {
	t.Helper()
	require.NoError(t, n.Store().Reader().QueryRowContext(t.Context(), query, args...).Scan(&result))
	return result
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
