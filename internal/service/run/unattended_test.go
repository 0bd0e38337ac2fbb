package run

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
	"outlog/internal/admin"
	"outlog/internal/engine/parked"
	"outlog/internal/service/notify"
	"outlog/internal/upkeep/health"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// box is a node in virtual time with one target, crm, and a recipient of notifications.
type box struct {
	*node.Node
	t      *testing.T
	dir    string
	limit  health.Limit
	answer atomic.Pointer[func() error]
	stop   func()

	mu   sync.Mutex
	sent []string
}

// accepted is the data of an event that the target of a box always accepts.
const accepted = -1

func newBox(t *testing.T, limit health.Limit) *box {
	b := &box{t: t, dir: t.TempDir(), limit: limit}
	b.answers(0, nil)
	b.start()
	t.Cleanup(func() { b.stop() })
	return b
}

func (b *box) answers(after time.Duration, err error) {
	b.answer.Store(new(func() error { time.Sleep(after); return err }))
}

func (b *box) start() {
	n, err := node.Open(b.t.Context(), node.Options{Dir: b.dir, NoBroker: true, Synchronous: "NORMAL", Logger: slog.New(slog.DiscardHandler)})
	require.NoError(b.t, err)
	require.NoError(b.t, n.Handle(consumer.Options{Name: "crm", Start: consumer.Beginning, Poll: time.Second, Routes: []consumer.Route{
		consumer.Do("Placed", func(_ context.Context, e consumer.Event[int]) error {
			if e.Data == accepted {
				return nil
			}
			return (*b.answer.Load())()
		})}}))
	n.Watch().SetLimits(func(string) health.Limit { return b.limit })
	ctx, cancel := context.WithCancel(context.Background())
	var parts sync.WaitGroup
	parts.Go(func() { _ = n.Run(ctx) })
	parts.Go(func() {
		Notify(ctx, n, &notify.Recipient{Name: "pager", Send: func(_ context.Context, d notify.Document) error {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.sent = append(b.sent, d.Text)
			return nil
		}}, "", false, slog.New(slog.DiscardHandler))
	})
	b.Node, b.stop = n, func() {
		cancel()
		parts.Wait()
		require.NoError(b.t, n.Close())
	}
}

func (b *box) place(events int, headers map[string]string) {
	require.NoError(b.t, b.Update(b.t.Context(), func(tx *store.Tx) (err error) {
		for i := 0; i < events && err == nil; i++ {
			_, err = b.Append(b.t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Placed", Data: i, Headers: headers})
		}
		return err
	}))
}

// after lets time pass, and returns the reasons as text and the number of messages.
func (b *box) after(d time.Duration) (reasons string, messages int) {
	time.Sleep(d)
	b.mu.Lock()
	defer b.mu.Unlock()
	return fmt.Sprint(b.Health(b.t.Context())), len(b.sent)
}

func (b *box) history(what string) []health.Happening {
	list, err := health.ReadHistory(b.t.Context(), b.Store(), 0, 100)
	require.NoError(b.t, err)
	return slices.DeleteFunc(list, func(h health.Happening) bool { return h.What != what })
}

// TestIncidentOutlivesPauseAndRestart, and has its true duration.
func TestIncidentOutlivesPauseAndRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, began := newBox(t, health.Limit{MaxDelay: time.Minute}), time.Now()
		b.answers(0, consumer.Outage(errors.New("no connection")))
		b.place(3, nil)
		_, messages := b.after(time.Minute)
		require.Equal(t, 1, messages)
		b.stop()
		b.start()
		time.Sleep(2 * time.Minute)
		_, err := admin.Pause(t.Context(), b.Store(), "crm", "until morning")
		require.NoError(t, err)
		reasons, messages := b.after(10 * time.Minute)
		require.Contains(t, reasons, "the incident is acknowledged")
		require.Equal(t, "Deliveries to crm are paused.", admin.Headline(b.Health(t.Context())))
		require.Equal(t, 1, messages)
		require.Empty(t, b.history("recovered"))

		b.answers(0, nil)
		_, _, err = admin.Wake(t.Context(), b.Store(), "crm", "")
		require.NoError(t, err)
		reasons, messages = b.after(2 * time.Minute)
		require.Equal(t, "[]", reasons)
		require.Equal(t, 2, messages)
		require.Len(t, b.history("trouble"), 1)
		require.WithinDuration(t, began, b.history("trouble")[0].At, time.Second)
		require.WithinDuration(t, began.Add(13*time.Minute), b.history("recovered")[0].At, 6*time.Second)
	})
}

// TestRetryEndsNoIncident: the incident of a dead event lasts until that event is delivered, although
// others are delivered meanwhile, and although outlog restarts.
func TestRetryEndsNoIncident(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t, health.Limit{})
		b.answers(0, consumer.Permanent(errors.New("refused")))
		b.place(1, nil)
		_, messages := b.after(time.Minute)
		require.Equal(t, 1, messages)

		b.answers(0, errors.New("refused"))
		_, err := admin.Redrive(t.Context(), b.Store(), admin.Selector{Consumer: "crm"}, "")
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.NoError(t, b.Update(t.Context(), func(tx *store.Tx) error {
			_, err := b.Append(t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: "2", Type: "Placed", Data: accepted})
			return err
		}))
		time.Sleep(30 * time.Second)
		b.stop()
		b.start()
		reasons, messages := b.after(150 * time.Second)
		require.Empty(t, b.history("recovered"))
		require.Equal(t, 1, messages)
		require.Contains(t, reasons, "crm has not yet accepted a dead event that was retried")

		b.answers(0, nil)
		reasons, _ = b.after(30 * time.Minute)
		require.Equal(t, "[]", reasons)
		require.Len(t, b.history("recovered"), len(b.history("trouble")))
		require.Contains(t, b.sent[len(b.sent)-1], admin.Well)
	})
}

// TestDelay: a target that delivers is degraded beyond its limit, with its trend. A wait for not_before is no delay.
func TestDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t, health.Limit{MaxDelay: 2 * time.Minute})
		b.answers(4*time.Second, nil)
		b.place(1, map[string]string{outbox.NotBefore: time.Now().Add(5 * time.Minute).UTC().Format(time.RFC3339)})
		reasons, messages := b.after(6 * time.Minute)
		require.Equal(t, "[]", reasons)
		require.Zero(t, messages)

		b.place(100, nil)
		reasons, _ = b.after(110 * time.Second)
		require.Equal(t, "[]", reasons)
		reasons, messages = b.after(70 * time.Second)
		require.Regexp(t, `crm is 3m behind and is catching up: its last attempt took 4s; 5\d events are waiting`, reasons)
		require.Equal(t, 1, messages)
		status, err := admin.ReadStatus(t.Context(), b.Store())
		require.NoError(t, err)
		require.InDelta(t, 180, status.Consumers[0].DelaySeconds, 1)
		b.place(100, nil)
		reasons, _ = b.after(20 * time.Second)
		require.Contains(t, reasons, "is not catching up")

		reasons, messages = b.after(15 * time.Minute)
		require.Equal(t, "[]", reasons)
		require.Equal(t, 2, messages)
		require.Equal(t, health.Degraded, b.history("trouble")[0].Incident.Level)
		minutes, err := parked.ReadMinutes(t.Context(), b.Store().Reader(), "crm", time.Time{}, time.Now())
		require.NoError(t, err)
		require.True(t, slices.ContainsFunc(minutes, func(m parked.Minute) bool { return m.Delay > 8*time.Minute }))
	})
}

// TestMaxDelayReplacesTheStall for a target whose workers come rarely.
func TestMaxDelayReplacesTheStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t, health.Limit{MaxDelay: 4 * time.Minute, Patient: true})
		b.answers(0, consumer.Outage(errors.New("no worker")))
		b.place(1, nil)
		_, messages := b.after(3 * time.Minute)
		require.Zero(t, messages)
		reasons, messages := b.after(90 * time.Second)
		require.Contains(t, reasons, "behind")
		require.Equal(t, 1, messages)
		require.Empty(t, b.NotReady(t.Context()))
	})
	c := newApp(t).config("deliver:\n  a: { pull: true, max_delay: 1d }\n  b: { pull: true }\n  c: { command: [go], max_delay: 1h }\n")
	require.Equal(t, []health.Limit{{MaxDelay: 24 * time.Hour, Patient: true}, {MaxDelay: 15 * time.Minute}, {MaxDelay: time.Hour}}, []health.Limit{c.Limit("a"), c.Limit("b"), c.Limit("c")})
}

// TestHung: a receiver that is down is no reason for a restart, but a health check that does not end is.
func TestHung(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t, health.Limit{})
		b.answers(0, consumer.Outage(errors.New("no connection")))
		b.place(3, nil)
		time.Sleep(10 * time.Minute)
		require.Empty(t, b.Watch().Hung(time.Now()))
		release := make(chan struct{})
		b.AddReasons(func(context.Context) []node.Reason { <-release; return nil })
		time.Sleep(health.HungAfter + 10*time.Second)
		require.Contains(t, b.Watch().Hung(time.Now()), "no health check has ended")
		close(release)
		time.Sleep(10 * time.Second)
		require.Empty(t, b.Watch().Hung(time.Now()))
	})
}

func TestHeartbeatStopsWhileCritical(t *testing.T) {
	stall := health.Key{Kind: health.Stall, Level: health.Critical}
	require.False(t, isCritical(health.Check{Reasons: []node.Reason{{Severity: health.Problem}}}))
	require.True(t, isCritical(health.Check{Reasons: []node.Reason{{NotReady: true}}}))
	require.True(t, isCritical(health.Check{Incidents: []health.Incident{{Key: stall, Restored: true}}}))
	require.False(t, isCritical(health.Check{Incidents: []health.Incident{{Key: stall, Restored: true, Acknowledged: true}}}))
}
