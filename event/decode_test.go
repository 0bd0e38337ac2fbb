package event_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/manage"
	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

type (
	paidInEuros struct{ Euros int }
	paidInCents struct{ Cents int }
	paidWithTip struct{ Cents, Tip int }
)

func toCents(old paidInEuros) (paidInCents, error) {
	if old.Euros < 0 {
		return paidInCents{}, errors.New("a negative payment")
	}
	return paidInCents{old.Euros * 100}, nil
}

var (
	paymentV1 = event.Define[paidInEuros]("account", "Paid")
	paymentV2 = event.Upgrade(paymentV1, 2, toCents)
	paymentV3 = event.Upgrade[paidInCents, paidWithTip](paymentV2, 3, nil)
)

// requireDecodeAgreesWithRoute stores each event in an aggregate of its own. It returns what both have read.
func requireDecodeAgreesWithRoute[T any](t *testing.T, definition event.Type[T], opts node.Options, events ...outbox.Event) map[string]T {
	t.Helper()
	routed := map[string]T{}
	route := definition.Apply(func(_ context.Context, _ *store.Tx, e consumer.Event[T]) error {
		routed[e.AggregateID] = e.Data
		return nil
	})
	opts.NoBroker = true
	n := outlogtest.New(t, outlogtest.With(opts),
		outlogtest.Handle(consumer.Options{Name: "reader", Start: consumer.Beginning, Routes: []consumer.Route{route}}))
	for _, appended := range n.MustAppend(events...) {
		if err := n.WaitApplied(t.Context(), "reader", appended.Position); err != nil {
			require.ErrorIs(t, err, consumer.ErrParked)
		}
	}

	records, err := n.Log().Read(t.Context(), 0, outbox.Page{})
	require.NoError(t, err)
	decoded := map[string]T{}
	for _, record := range records {
		if data, ok, err := definition.Decode(record); ok && err == nil {
			decoded[record.AggregateID] = data
		}
	}

	require.NoError(t, manage.Pause(t.Context(), n.Node, "reader", ""))
	require.Equal(t, routed, decoded)
	return decoded
}

func TestDecodeGivesWhatARouteGets(t *testing.T) {
	events := []outbox.Event{
		paymentV1.Event("v1", paidInEuros{5}),
		paymentV1.Event("refused", paidInEuros{-1}),
		paymentV2.Event("v2", paidInCents{30}),
		paymentV3.Event("v3", paidWithTip{7, 1}),
		{AggregateType: "account", AggregateID: "text", Type: "Paid", ContentType: "text/plain", Payload: []byte("five")},
		{AggregateType: "account", AggregateID: "empty", Type: "Paid", ContentType: "text/plain", Payload: []byte{}},
		{AggregateType: "invoice", AggregateID: "other aggregate", Type: "Paid", Data: paidInEuros{1}},
		{AggregateType: "account", AggregateID: "other type", Type: "Opened", Data: paidInEuros{1}},
	}

	t.Run("the first version", func(t *testing.T) {
		got := requireDecodeAgreesWithRoute(t, paymentV1, node.Options{}, events...)
		require.Equal(t, map[string]paidInEuros{"v1": {5}, "refused": {-1}}, got)
	})

	t.Run("a later version, which also reads one that only adds fields", func(t *testing.T) {
		got := requireDecodeAgreesWithRoute(t, paymentV2, node.Options{}, events...)
		require.Equal(t, map[string]paidInCents{"v1": {500}, "v2": {30}, "v3": {7}}, got)
	})

	t.Run("bytes", func(t *testing.T) {
		got := requireDecodeAgreesWithRoute(t, event.Define[[]byte]("account", "Paid"), node.Options{}, events...)
		require.Equal(t, "five", string(got["text"]))
		require.JSONEq(t, `{"Cents":30}`, string(got["v2"]))
	})

	t.Run("raw JSON of any aggregate type", func(t *testing.T) {
		got := requireDecodeAgreesWithRoute(t, event.Define[json.RawMessage]("", "Paid"), node.Options{}, events...)
		require.Contains(t, got, "other aggregate")
	})

	t.Run("the versions of the log's registry", func(t *testing.T) {
		registry, err := outbox.NewRegistry(
			outbox.Schema{Type: "Paid", Version: 1}, outbox.Schema{Type: "Paid", Version: 2, Upcast: outbox.Upcaster(toCents)})
		require.NoError(t, err)
		old := paymentV1.Event("v1", paidInEuros{5})
		old.SchemaVersion = 1

		got := requireDecodeAgreesWithRoute(t, event.Define[paidInCents]("account", "Paid"), node.Options{Registry: registry}, old)

		require.Equal(t, map[string]paidInCents{"v1": {500}}, got)
	})
}

func TestEveryWayOfReadingWithholdsAChangedEvent(t *testing.T) {
	ctx, opts := t.Context(), node.Options{Dir: t.TempDir(), NoBroker: true}
	n, err := node.Open(ctx, opts)
	require.NoError(t, err)
	var appended []outbox.Appended
	require.NoError(t, n.Update(ctx, func(tx *store.Tx) (err error) {
		appended, err = n.Append(ctx, tx, paymentV2.Event("1", paidInCents{1200}), paymentV2.Event("1", paidInCents{5}))
		return err
	}))
	require.NoError(t, n.Close())

	file, err := os.ReadFile(node.DatabasePath(opts.Dir))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(node.DatabasePath(opts.Dir), bytes.ReplaceAll(file, []byte(":1200}"), []byte(":9200}")), 0o600))
	n, err = node.Open(ctx, opts)
	require.NoError(t, err)
	defer n.Close()

	account := outbox.Aggregate{Type: "account", ID: "1"}
	for name, read := range map[string]func() ([]outbox.Record, error){
		"Read":          func() ([]outbox.Record, error) { return n.Log().Read(ctx, 0, outbox.Page{}) },
		"Aggregate":     func() ([]outbox.Record, error) { return n.Log().Aggregate(ctx, account) },
		"AggregateFrom": func() ([]outbox.Record, error) { return outbox.AggregateFrom(ctx, n.Store().Reader(), account) },
		"Get": func() ([]outbox.Record, error) {
			changed, changedErr := n.Log().Get(ctx, appended[0].ID)
			intact, intactErr := n.Log().Get(ctx, appended[1].ID)
			return []outbox.Record{changed, intact}, errors.Join(changedErr, intactErr)
		},
	} {
		t.Run(name, func(t *testing.T) {
			records, err := read()
			require.NoError(t, err)

			require.Empty(t, records[0].Payload)
			_, _, err = event.Define[int]("account", "Opened").Decode(records[0])
			require.ErrorContains(t, err, "changed on the disk", "its type cannot be trusted")

			intact, _, err := paymentV2.Decode(records[1])
			require.NoError(t, err)
			require.Equal(t, paidInCents{5}, intact)
		})
	}
}

func TestConsumerParksAnEventWhoseTypesHaveChanged(t *testing.T) {
	booked := event.Define[int]("wallet", "Booked")
	for original, changed := range map[string]string{"wallet": "wallat", "Booked": "Bookad"} {
		t.Run(original, func(t *testing.T) {
			ctx, opts := t.Context(), node.Options{Dir: t.TempDir(), NoBroker: true, Logger: slog.New(slog.DiscardHandler)}
			n, err := node.Open(ctx, opts)
			require.NoError(t, err)
			require.NoError(t, n.Update(ctx, func(tx *store.Tx) error {
				_, err := n.Append(ctx, tx, booked.Event("1", 5))
				return err
			}))
			require.NoError(t, n.Close())

			file, err := os.ReadFile(node.DatabasePath(opts.Dir))
			require.NoError(t, err)
			require.NoError(t, os.WriteFile(node.DatabasePath(opts.Dir), bytes.ReplaceAll(file, []byte(original), []byte(changed)), 0o600))

			apply := booked.Apply(func(context.Context, *store.Tx, consumer.Event[int]) error { return nil })
			for range 2 { // The dead letter outlasts a restart.
				n, err = node.Open(ctx, opts)
				require.NoError(t, err)
				require.NoError(t, n.Handle(consumer.Options{Name: "books", Start: consumer.Beginning, Routes: []consumer.Route{apply}}))
				require.NoError(t, n.Start(ctx))

				require.ErrorIs(t, n.WaitApplied(ctx, "books", 1), consumer.ErrParked)
				require.NoError(t, n.Close())
			}
		})
	}
}
