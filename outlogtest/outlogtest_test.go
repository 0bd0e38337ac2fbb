package outlogtest_test

import (
	"context"
	"errors"
	"fmt"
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
)

type order struct {
	SKU string `json:"sku"`
	Qty int    `json:"qty"`
}

const stockTable = `CREATE TABLE stock (event_id TEXT, sku TEXT, qty INTEGER)`

// stock keeps one row per event it has handled.
func stock(errs ...error) outlogtest.Option {
	return outlogtest.Handle(consumer.Options{Name: "stock", Start: consumer.Beginning, MaxAttempts: 3, Routes: []consumer.Route{
		consumer.Apply("OrderPlaced", func(ctx context.Context, tx *store.Tx, e consumer.Event[order]) error {
			if e.Attempt <= len(errs) && errs[e.Attempt-1] != nil && e.AggregateVersion == 1 {
				return errs[e.Attempt-1]
			}
			_, err := tx.ExecContext(ctx, `INSERT INTO stock VALUES (?, ?, ?)`, e.ID, e.Data.SKU, e.Data.Qty)
			return err
		}),
	}})
}

func placed(id string, qty int) outbox.Event {
	return outbox.Event{AggregateType: "order", AggregateID: id, Type: "OrderPlaced", Data: order{"tea", qty}}
}

// once requires that each of these quantities is in the table once.
func once(t *testing.T, n *outlogtest.Node, want ...int) {
	t.Helper()
	rows, err := n.Store().Reader().QueryContext(t.Context(), `SELECT qty FROM stock ORDER BY qty`)
	require.NoError(t, err)
	defer rows.Close()
	var got []int
	for rows.Next() {
		var qty int
		require.NoError(t, rows.Scan(&qty))
		got = append(got, qty)
	}
	require.NoError(t, rows.Err())
	require.Equal(t, want, got)
}

func TestNew(t *testing.T) {
	t.Parallel()
	n := outlogtest.New(t, outlogtest.Schema(stockTable), stock())
	n.Drain(testkit.Limited(t)) // there is nothing to wait for
	n.Appended()
	n.MustAppend(placed("1", 2), placed("1", 3))
	n.MustAppend(outbox.Event{AggregateType: "order", AggregateID: "2", Type: "OrderSeen", Payload: []byte("x"), ContentType: "text/plain"})
	n.Drain(testkit.Limited(t))
	n.Appended(placed("1", 2), outbox.Event{Version: 2}, outbox.Event{Type: "OrderSeen"})
	n.Applied("stock", outbox.Event{Data: order{"tea", 2}}, outbox.Event{AggregateID: "1"})
	n.Dead("stock")
	once(t, n, 2, 3)
	r, err := n.VerifyStream(t.Context())
	require.NoError(t, err)
	require.Equal(t, "3 events at their sequences, from 1 to 3", r.Detail)

	other := outlogtest.New(t)
	require.NotEqual(t, n.Log().ID(), other.Log().ID())
}

// TestReminder: an event for later, after a retry has left the clock of the bubble
// between two microseconds.
func TestReminder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := outlogtest.New(t, outlogtest.Handle(consumer.Options{Name: "c", Start: consumer.Beginning, Routes: []consumer.Route{
			consumer.Apply("Placed", func(context.Context, *store.Tx, consumer.Event[string]) error { return nil })}}))
		time.Sleep(time.Nanosecond)
		e := outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Placed", Data: "x", NotBefore: time.Now().Add(50 * time.Second)}
		n.MustAppend(e)
		n.Drain(t.Context())
		n.Applied("c", e)
	})
}

// TestClockOptionSkipsALongDelay: to wait for a month costs more than to set the node's clock.
func TestClockOptionSkipsALongDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const month = 30 * 24 * time.Hour
		var ahead atomic.Int64
		clock := func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		n := outlogtest.New(t, stock(), outlogtest.Schema(stockTable), outlogtest.With(node.Options{Now: clock}))
		e := outbox.Event{AggregateType: "order", AggregateID: "1", Type: "OrderPlaced", Data: order{"tea", 1}, NotBefore: time.Now().Add(month)}
		n.MustAppend(e)
		n.Drain(t.Context())
		n.Applied("stock")
		ahead.Store(int64(month))
		n.Drain(t.Context())
		n.Applied("stock", e)
	})
}

// TestBackoffPassesAtOnceInVirtualTime: minutes of backoff are over at once in a bubble, the default
// ones of a consumer that sets them, and several bubbles do not get in each
// other's way.
func TestBackoffPassesAtOnceInVirtualTime(t *testing.T) {
	t.Parallel()
	no := errors.New("no")
	for range 3 {
		synctest.Test(t, func(t *testing.T) {
			n := outlogtest.New(t, outlogtest.Schema(stockTable), stock(no, consumer.RetryAfter(5*time.Minute, no)))
			n.MustAppend(placed("1", 1), placed("1", 2))
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			n.Drain(ctx)
			n.Applied("stock", placed("1", 1), placed("1", 2))
		})
	}
}

func TestDead(t *testing.T) {
	t.Parallel()
	no := errors.New("no tea")
	n := outlogtest.New(t, outlogtest.Schema(stockTable), stock(no, no, no))
	n.MustAppend(placed("1", 1), placed("1", 2), outbox.Event{AggregateType: "order", AggregateID: "2", Version: 1, Type: "OrderSeen", Data: 1})
	n.Drain(testkit.Limited(t))
	n.Dead("stock", placed("1", 1))
	n.Applied("stock")
}

// failed returns the message of a failing assertion.
type failed struct {
	testing.TB
	text []string
}

func (f *failed) Errorf(format string, args ...any) {
	f.text = append(f.text, fmt.Sprintf(format, args...))
}
func (f *failed) Logf(format string, args ...any)   { f.Errorf(format, args...) }
func (f *failed) Fatalf(format string, args ...any) { f.Errorf(format, args...) }
func (f *failed) Failed() bool                      { return len(f.text) > 0 }

func TestUnknownConsumerFails(t *testing.T) {
	t.Parallel()
	f := &failed{TB: t}
	n := outlogtest.New(f, outlogtest.Schema(stockTable), stock())
	for _, assertion := range []func(string, ...outbox.Event){n.Applied, n.Dead} {
		assertion("stock")
		require.Empty(t, f.text)
		assertion("stcok")
		require.Equal(t, []string{`outlogtest: unknown consumer "stcok"; the node has ["stock"]`}, f.text)
		f.text = nil
	}
	n.Dead("relay")
	require.Empty(t, f.text)
}

func TestDiffs(t *testing.T) {
	t.Parallel()
	f := &failed{TB: t}
	n := outlogtest.New(f, outlogtest.Schema(stockTable), stock(errors.New("no tea"), errors.New("no tea"), errors.New("no\ntea")))
	e := placed("1", 1)
	e.Headers = map[string]string{"traceparent": "x"}
	n.MustAppend(e, placed("2", 2), outbox.Event{AggregateType: "order", AggregateID: "3", Type: "OrderSeen", Data: nil, Payload: []byte("{}")})
	n.Drain(testkit.Limited(t))
	require.Empty(t, f.text)
	n.Appended(outbox.Event{AggregateID: "1", Headers: map[string]string{"traceparent": "x"}}, placed("2", 3), outbox.Event{Type: "OrderSeen"}, outbox.Event{Version: 7})
	require.Equal(t, []string{`outlogtest: the log (- wanted, + is there):
    order/1 v1 OrderPlaced {"qty":1,"sku":"tea"} traceparent=x
  - order/2 v* OrderPlaced {"qty":3,"sku":"tea"}
  + order/2 v1 OrderPlaced {"qty":2,"sku":"tea"}
    order/3 v1 OrderSeen {}
  - */* v7 *`}, f.text)
	f.text = nil
	n.Applied("stock", outbox.Event{AggregateID: "2"})
	require.Len(t, f.text, 3)
	require.Equal(t, "outlogtest: parked at stock: order/1 v1 OrderPlaced is dead after 3 attempts: no", f.text[1])
	f.text = nil
}

// TestSetFieldsAreCompared: each field that an assertion sets must match exactly.
func TestSetFieldsAreCompared(t *testing.T) {
	t.Parallel()
	to := &failed{TB: t}
	n := outlogtest.New(to)
	tomorrow := time.Now().Add(24 * time.Hour)
	stored := outbox.Event{Type: "Placed", Payload: []byte(`{"account": 9007199254740993, "price": 1.50}`), NotBefore: tomorrow}
	n.MustAppend(outbox.Event{AggregateType: "order", AggregateID: "1", Type: stored.Type, Payload: stored.Payload, NotBefore: tomorrow})
	for _, c := range []struct {
		want outbox.Event
		ok   bool
	}{
		{stored, true},
		{outbox.Event{Payload: []byte(`{"price": 15e-1, "account": 9007199254740993}`)}, true},
		{outbox.Event{Payload: []byte(`{"price": 1.5, "account": 9007199254740992}`)}, false},
		{outbox.Event{NotBefore: tomorrow.Add(time.Nanosecond)}, false},
	} {
		to.text = nil
		n.Appended(c.want)
		require.Equal(t, !c.ok, to.Failed(), "%s %v: %s", c.want.Payload, c.want.NotBefore, to.text)
	}
	to.text = nil
}
