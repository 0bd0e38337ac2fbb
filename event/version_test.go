package event_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/consumer"
	"outlog/event"
	"outlog/internal/dev/testkit"
	"outlog/mirror"
	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

// Version 2 renames a field. Version 3 changes only its unit, which no payload shows.
type (
	paidV1 struct{ N, Euros int }
	paidV2 struct{ N, Amount int }      // in cents
	paidV3 struct{ N, Amount int }      // in tenths of a cent
	paidV4 struct{ N, Amount, Fee int } // It only adds a field.
	salary struct{ N, Net int }         // Another aggregate type also calls its event "Paid".
)

func toV2(old paidV1) (paidV2, error) { return paidV2{old.N, 100 * old.Euros}, nil }
func toV3(old paidV2) (paidV3, error) { return paidV3{old.N, 10 * old.Amount}, nil }

var (
	paid1      = event.Define[paidV1]("invoice", "Paid")
	paid2      = event.Upgrade(paid1, 2, toV2)
	paid3      = event.Upgrade(paid2, 3, toV3)
	paid4      = event.Upgrade[paidV3, paidV4](paid3, 4, nil)
	plain2     = event.Define[paidV2]("invoice", "Paid")
	salaryPaid = event.Define[salary]("employee", "Paid")
)

func registryOf(t *testing.T, aggregateType string, upcasters ...func([]byte) ([]byte, error)) *outbox.Registry {
	schemas := []outbox.Schema{{Type: "Paid", AggregateType: aggregateType, Version: 1}}
	for i, upcast := range upcasters {
		schemas = append(schemas, outbox.Schema{Type: "Paid", AggregateType: aggregateType, Version: i + 2, Upcast: upcast})
	}
	registry, err := outbox.NewRegistry(schemas...)
	require.NoError(t, err)
	return registry
}

func with(registry *outbox.Registry) outlogtest.Option {
	return outlogtest.With(node.Options{Registry: registry, NoBroker: true, Logger: slog.New(slog.DiscardHandler)})
}

func handle(name string, routes ...consumer.Route) outlogtest.Option {
	return outlogtest.Handle(consumer.Options{Name: name, Start: consumer.Beginning, Routes: routes})
}

// reads returns a route that writes the version, the payload and any headers to got.
func reads[T any](definition event.Type[T], got *string) consumer.Route {
	return definition.Do(func(_ context.Context, e consumer.Event[T]) error {
		*got = fmt.Sprint(e.SchemaVersion, " ", e.Data)
		if e.Headers != nil {
			*got += fmt.Sprint(e.Headers)
		}
		return nil
	})
}

func TestWhichRouteReadsWhichEvent(t *testing.T) {
	var got string
	var (
		converting = registryOf(t, "", outbox.Upcaster(toV2))
		validating = registryOf(t, "", nil)
		scoped     = registryOf(t, "invoice", outbox.Upcaster(toV2))

		v1, v2 = paid1.Event("a", paidV1{1, 5}), paid2.Event("a", paidV2{1, 500})
		v3, v4 = paid3.Event("a", paidV3{1, 5000}), paid4.Event("a", paidV4{1, 5000, 7})
		added  = event.Upgrade[paidV1, paidV1](paid1, 2, nil).Event("a", paidV1{1, 5})
		wage   = salaryPaid.Event("e", salary{1, 990})

		byHand, copiedHeader = plain2.Event("a", paidV2{1, 500}), v2
	)
	byHand.SchemaVersion = 2
	copiedHeader.Headers = map[string]string{"outlog_reader_version": "1"}
	forward := func(_ context.Context, e consumer.Event[[]byte]) error {
		got = fmt.Sprint(string(e.Data), e.Headers)
		return nil
	}
	forwardJSON := func(ctx context.Context, e consumer.Event[json.RawMessage]) error {
		return forward(ctx, consumer.Event[[]byte]{Data: e.Data})
	}
	const (
		storedV2 = `{"N":1,"Amount":500}map[]`
		needsV2  = "needs a route that knows version 2"
	)

	for name, tc := range map[string]struct {
		writer, reader *outbox.Registry
		event          outbox.Event
		route          consumer.Route
		want, waits    string
	}{
		"chain":                   {event: v1, route: reads(paid4, &got), want: "4 {1 5000 0}"},
		"newer version":           {event: v3, route: reads(paid2, &got), waits: "knows 1 to 2"},
		"first definition":        {event: v2, route: reads(paid1, &got), waits: needsV2},
		"added field":             {event: v4, route: reads(paid3, &got), want: "4 {1 5000}"},
		"added after a change":    {event: v4, route: reads(paid2, &got), waits: "knows 1 to 2"},
		"added to the first":      {event: added, route: reads(paid1, &got), want: "2 {1 5}"},
		"removed version":         {event: v1, route: reads(plain2.AtVersion(2), &got), waits: "knows 2 to 2"},
		"writer without history":  {event: plain2.AtVersion(2).Event("a", paidV2{}), route: reads(paid1, &got), waits: needsV2},
		"copied header":           {event: copiedHeader, route: reads(paid1, &got), waits: needsV2},
		"by hand":                 {event: byHand, route: reads(plain2, &got), waits: needsV2},
		"by hand, with AtVersion": {event: byHand, route: reads(plain2.AtVersion(2), &got), want: "2 {1 500}"},
		"by hand, older reader":   {event: byHand, route: reads(paid1.AtVersion(1), &got), waits: "knows 1 to 1"},
		"DoAny":                   {event: v2, route: consumer.DoAny(nil, forward), want: storedV2},
		"bytes":                   {event: v2, route: consumer.Do("Paid", forward), want: storedV2},
		"raw JSON":                {event: v2, route: consumer.Do("Paid", forwardJSON), want: storedV2},
		"map":                     {event: v2, route: reads(event.Define[map[string]int]("invoice", "Paid"), &got), waits: needsV2},

		"registry converts for bytes":  {event: v1, reader: converting, route: consumer.Do("Paid", forward), want: storedV2},
		"registry knows the change":    {event: v2, reader: converting, route: reads(plain2, &got), want: "2 {1 500}"},
		"registry only validates":      {event: v2, reader: validating, route: reads(paid1, &got), waits: needsV2},
		"definition wins for a route":  {event: v1, reader: validating, route: reads(paid2, &got), want: "2 {1 500}"},
		"definition wins for an event": {writer: converting, event: paid1.AtVersion(1).Event("a", paidV1{1, 5}), route: reads(paid2, &got), want: "2 {1 500}"},
		"registry of the writer":       {writer: converting, event: plain2.Event("a", paidV2{1, 500}), route: reads(paid1, &got), waits: needsV2},
		"registry only adds fields":    {writer: validating, event: paid1.Event("a", paidV1{1, 5}), route: reads(paid1, &got), want: "2 {1 5}"},
		"schema of one aggregate type": {writer: scoped, event: wage, reader: scoped, route: reads(salaryPaid, &got), want: "1 {1 990}"},
	} {
		t.Run(name, func(t *testing.T) {
			got = ""
			n := outlogtest.New(t, with(tc.writer))
			n.MustAppend(tc.event)

			n.Deploy(t.Context(), with(tc.reader), handle("c", tc.route))
			n.Drain(t.Context())

			require.Equal(t, tc.want, got)
			require.Contains(t, fmt.Sprint(n.Health(t.Context())), tc.waits)
			n.Dead("c")
		})
	}
}

func TestDoubtfulVersionsAreLoggedOnce(t *testing.T) {
	ignores := func(context.Context, consumer.Event[paidV2]) error { return nil }
	wage := salaryPaid.Event("e", salary{})

	for name, tc := range map[string]struct {
		registry *outbox.Registry
		event    outbox.Event
		route    consumer.Route
		warning  string
	}{
		"shared name":    {registry: registryOf(t, "", nil), event: wage, route: plain2.Do(ignores), warning: "two aggregate types"},
		"old definition": {registry: registryOf(t, "", nil), event: paid1.Event("a", paidV1{}), route: paid2.Do(ignores), warning: "call AtVersion"},
		"scoped name":    {registry: registryOf(t, "invoice", nil), event: wage, route: plain2.Do(ignores)},
		"definitions":    {event: paid2.Event("a", paidV2{}), route: paid2.Do(ignores)},
	} {
		t.Run(name, func(t *testing.T) {
			var log testkit.Lines
			options := node.Options{Registry: tc.registry, NoBroker: true, Logger: log.Logger()}
			n := outlogtest.New(t, outlogtest.With(options), handle("c", tc.route), handle("d", tc.route))

			n.MustAppend(tc.event, tc.event)
			n.Drain(t.Context())

			warnings := regexp.MustCompile(`type=Paid .*advice=`).FindAllString(log.String(), -1)
			if tc.warning == "" {
				require.Empty(t, warnings)
				return
			}
			require.Len(t, warnings, 1)
			require.Contains(t, log.String(), tc.warning)
		})
	}
}

func TestRegistryValidatesTheEventsOfADefinition(t *testing.T) {
	registry, err := outbox.NewRegistry(outbox.Schema{Type: "Paid", Version: 2, JSONSchema: `{"properties": {"Amount": {"minimum": 1}}}`})
	require.NoError(t, err)
	n := outlogtest.New(t, with(registry))
	tryAppend := func(e outbox.Event) error {
		return n.Update(t.Context(), func(tx *store.Tx) error {
			_, err := n.Append(t.Context(), tx, e)
			return err
		})
	}

	require.NoError(t, tryAppend(paid2.Event("a", paidV2{Amount: 1})))
	require.ErrorAs(t, tryAppend(paid2.Event("a", paidV2{})), new(*outbox.SchemaError))
	require.ErrorIs(t, tryAppend(paid3.Event("a", paidV3{Amount: 1})), outbox.ErrUnknownVersion)
}

func TestRepeatAfterAnUpcasterOverAMap(t *testing.T) {
	n := outlogtest.New(t, with(nil))
	repeat := plain2.Event("a", paidV2{1, 500})
	repeat.ID = n.MustAppend(paid1.Event("a", paidV1{1, 5}))[0].ID

	n.Deploy(t.Context(), with(registryOf(t, "", outbox.Upcaster(func(old map[string]int) (map[string]int, error) {
		return map[string]int{"N": old["N"], "Amount": 100 * old["Euros"]}, nil
	}))))

	require.True(t, n.MustAppend(repeat)[0].Repeat)
}

// A record of outbox.AggregateFrom does not know the log's registry.
func TestRecordIsDecodedAfterUpcast(t *testing.T) {
	registry := registryOf(t, "", outbox.Upcaster(toV2))
	n := outlogtest.New(t, with(registry))
	n.MustAppend(plain2.Event("a", paidV2{1, 500}))
	records, err := outbox.AggregateFrom(t.Context(), n.Store().Reader(), outbox.Aggregate{Type: "invoice", ID: "a"})
	require.NoError(t, err)

	_, _, err = plain2.Decode(records[0])
	require.ErrorIs(t, err, outbox.ErrUnknownVersion)

	upcast, err := registry.Upcast(&records[0])
	require.NoError(t, err)
	data, _, err := plain2.Decode(upcast)
	require.NoError(t, err)
	require.Equal(t, paidV2{1, 500}, data)
}

func TestUpgradeChecksItsNumber(t *testing.T) {
	require.Panics(t, func() { event.Upgrade(plain2, 3, toV3) })
	require.Equal(t, 3, event.Upgrade(plain2.AtVersion(2), 3, toV3).Event("a", paidV3{}).SchemaVersion)
	require.True(t, paid1 == event.Define[paidV1]("invoice", "Paid"))
}

func TestHandlersEventIsARepeatInANewerVersion(t *testing.T) {
	n := outlogtest.New(t, with(nil))
	input, first := accountOpened.Event("7", opened{}), paid1.Event("a", paidV1{1, 5})
	n.MustAppend(input)

	errBroken := errors.New("the upcaster is broken")
	broken := event.Upgrade(paid1, 2, func(paidV1) (paidV2, error) { return paidV2{}, errBroken }).Event("a", paidV2{1, 500})
	wantErrs := map[*outbox.Registry]error{broken.Registry: errBroken}

	for _, output := range []outbox.Event{first, broken, paid2.Event("a", paidV2{1, 500}), paid4.Event("a", paidV4{1, 5000, 0})} {
		appended := make(chan error, 1)
		n.Deploy(t.Context(), with(nil), handle("c", accountOpened.Do(func(ctx context.Context, _ consumer.Event[opened]) error {
			err := n.Update(ctx, func(tx *store.Tx) error {
				_, err := n.Append(ctx, tx, output, output)
				return err
			})
			select {
			case appended <- err:
			default:
			}
			return consumer.Outage(errors.New("call me again"))
		})))
		require.ErrorIs(t, testkit.Receive(t, appended), wantErrs[output.Registry])
		n.Appended(input, first, first)
	}
}

func TestMirrorWaitsForTheVersion(t *testing.T) {
	const token = "a-token-of-sixteen-characters"
	ctx := testkit.Limited(t)
	origin := outlogtest.New(t, outlogtest.With(node.Options{NATS: broker.NATS{Listen: "127.0.0.1:0", Token: token}}))
	require.NoError(t, origin.Broker().WaitUp(ctx))
	position := origin.MustAppend(paid2.Event("a", paidV2{1, 500}))[0].Position
	mirrored := outlogtest.With(node.Options{
		NATS:   broker.NATS{URL: "nats://outlog:" + token + "@" + origin.Broker().Listening()},
		Mirror: mirror.Options{Log: origin.Log().ID()},
	})

	var got string
	n := outlogtest.New(t, mirrored, handle("c", reads(paid1, &got)))
	require.ErrorIs(t, n.WaitApplied(ctx, "c", position), consumer.ErrParked)

	n.Deploy(ctx, mirrored, handle("c", reads(paid3, &got)))
	n.Drain(ctx)
	require.Equal(t, "3 {1 5000}", got)
}

func TestUpcasterOfBytesGetsTheStoredPayload(t *testing.T) {
	var got string
	asText := func(payload []byte) (string, error) { return string(payload), nil }
	paid := event.Upgrade(event.Define[[]byte]("invoice", "Paid"), 2, asText)
	n := outlogtest.New(t, with(nil), handle("books", reads(paid, &got)))

	n.MustAppend(outbox.Event{AggregateType: "invoice", AggregateID: "a", Type: "Paid", Payload: []byte("1;5"), ContentType: "text/csv"})
	n.Drain(t.Context())

	require.Equal(t, "2 1;5", got)
}
