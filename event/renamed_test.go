package event_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

// The types called Charged stand for one type in several releases.

// chargedBeforeRename returns an event of the release in which Charged has the field Amount.
func chargedBeforeRename(id string, amount int) outbox.Event {
	type Charged struct{ N, Amount int }
	return event.Define[Charged]("card", "Charged").Event(id, Charged{1, amount})
}

// collects returns a route that adds each payload to got.
func collects[T any](definition event.Type[T], got *[]string) consumer.Route {
	var mu sync.Mutex // The events of different aggregates are handled at once.
	return definition.Do(func(_ context.Context, e consumer.Event[T]) error {
		mu.Lock()
		defer mu.Unlock()
		*got = append(*got, fmt.Sprint(e.Data))
		return nil
	})
}

func TestRenamedFieldWaitsForAnUpgrade(t *testing.T) {
	type Charged struct{ N, Cents int }
	charged := event.Define[Charged]("card", "Charged")
	ctx, n := t.Context(), outlogtest.New(t, with(nil))
	n.MustAppend(chargedBeforeRename("a", 900))
	var got []string

	n.Deploy(ctx, with(nil), handle("ledger", collects(charged, &got)))
	n.MustAppend(charged.Event("b", Charged{2, 700}))
	n.Drain(ctx)

	require.Equal(t, []string{"{2 700}"}, got)
	require.Contains(t, fmt.Sprint(n.Health(ctx)),
		`the field "Amount", but event_test.Charged now has "Cents"; convert it with event.Upgrade`)

	type ChargedV1 struct{ N, Amount, Cents int }
	upgraded := event.Upgrade(event.Define[ChargedV1]("card", "Charged"), 2, func(old ChargedV1) (Charged, error) {
		return Charged{old.N, old.Amount + old.Cents}, nil
	})
	n.Deploy(ctx, with(nil), handle("ledger", collects(upgraded, &got)))
	n.Drain(ctx)

	require.Equal(t, []string{"{2 700}", "{1 900}"}, got)
}

// refundedInPackage is a producer's definition that stays in every release.
var refundedInPackage = event.Define[refund]("card", "Refunded")

type refund struct{ N, Amount int }

func TestFieldThatIsRenamedWithItsType(t *testing.T) {
	type Payment struct{ N, Cents int }
	payment := event.Define[Payment]("card", "Charged")
	deploy := func(t *testing.T, stored outbox.Event, routes ...consumer.Route) *outlogtest.Node {
		n := outlogtest.New(t, with(nil))
		n.MustAppend(stored)
		options := []outlogtest.Option{with(nil)}
		for i, route := range routes {
			options = append(options, handle(fmt.Sprint("reader", i), route))
		}
		n.Deploy(t.Context(), options...)
		return n
	}

	t.Run("waits", func(t *testing.T) {
		var got []string
		n := deploy(t, chargedBeforeRename("a", 900), collects(payment, &got))
		n.MustAppend(payment.Event("b", Payment{2, 700}))
		n.Drain(t.Context())

		require.Equal(t, []string{"{2 700}"}, got)
		records, err := n.Log().Read(t.Context(), 0, outbox.Page{})
		require.NoError(t, err)
		require.ErrorContains(t, decoderOf[Payment](records[0]), `the field "Amount", but event_test.Payment now has "Cents"`)
	})

	t.Run("but a type that is only renamed is read", func(t *testing.T) {
		type Payment struct{ N, Amount int }
		var got []string
		deploy(t, chargedBeforeRename("a", 900), collects(event.Define[Payment]("card", "Charged"), &got)).Drain(t.Context())

		require.Equal(t, []string{"{1 900}"}, got)
	})

	t.Run("and so is a reader's own type, while a package has the producer's", func(t *testing.T) {
		var got []string
		route := collects(event.Define[Payment]("card", "Refunded"), &got)
		deploy(t, refundedInPackage.Event("a", refund{1, 900}), route).Drain(t.Context())

		require.Equal(t, []string{"{1 0}"}, got)
	})

	t.Run("or while another route has it", func(t *testing.T) {
		type Charged struct{ N, Amount int }
		var got, ignored []string
		producers := collects(event.Define[Charged]("card", "Charged"), &ignored)
		deploy(t, chargedBeforeRename("a", 900), producers, collects(payment, &got)).Drain(t.Context())

		require.Equal(t, []string{"{1 0}"}, got)
	})
}

func TestRenamedFieldOfASecondProgramWaits(t *testing.T) {
	type Charged struct{ N, Cents int }
	charged := event.Define[Charged]("card", "Charged")
	var got []string
	route := charged.Apply(func(_ context.Context, _ *store.Tx, e consumer.Event[Charged]) error {
		got = append(got, fmt.Sprint(e.Data))
		return nil
	})
	ctx, n := t.Context(), outlogtest.New(t, with(nil), handle("ledger", route))
	n.MustAppend(charged.Event("a", Charged{1, 700}))
	n.Drain(ctx)

	second, err := outbox.Open(ctx, n.Store())
	require.NoError(t, err)
	require.NoError(t, n.Update(ctx, func(tx *store.Tx) error {
		_, err := second.Append(ctx, tx, chargedBeforeRename("b", 900))
		return err
	}))
	n.Drain(ctx)

	require.Equal(t, []string{"{1 700}"}, got)
}

func TestDecodeRefusesARenamedField(t *testing.T) {
	type Charged struct{ N, Cents int }
	charged, card := event.Define[Charged]("card", "Charged"), outbox.Aggregate{Type: "card", ID: "a"}
	ctx, n := t.Context(), outlogtest.New(t, with(nil))

	// The fields are recorded again after a rollback.
	require.Error(t, n.Update(ctx, func(tx *store.Tx) error {
		_, err := n.Append(ctx, tx, chargedBeforeRename("a", 1), chargedBeforeRename("a", 2))
		return errors.Join(err, errors.New("declined"))
	}))
	n.MustAppend(chargedBeforeRename("a", 900))

	for name, read := range map[string]func() ([]outbox.Record, error){
		"Aggregate":     func() ([]outbox.Record, error) { return n.Log().Aggregate(ctx, card) },
		"AggregateFrom": func() ([]outbox.Record, error) { return outbox.AggregateFrom(ctx, n.Store().Reader(), card) },
		"Reader": func() ([]outbox.Record, error) {
			records, _, err := n.Log().NewReader(0, outbox.Filter{}).Next(ctx)
			return records, err
		},
		"Read": func() ([]outbox.Record, error) { return n.Log().Read(ctx, 0, outbox.Page{}) },
	} {
		t.Run(name, func(t *testing.T) {
			records, err := read()
			require.NoError(t, err)

			_, _, err = charged.Decode(records[0])

			require.ErrorIs(t, err, outbox.ErrUnknownVersion)
		})
	}
}

// Charged reads its former field by itself.
type Charged struct{ N, Cents int }

func (c *Charged) UnmarshalJSON(payload []byte) error {
	var both struct{ N, Amount, Cents int }
	err := json.Unmarshal(payload, &both)
	*c = Charged{both.N, both.Amount + both.Cents}
	return err
}

func TestChangesThatAreNoRename(t *testing.T) {
	// requireDecodes checks that T reads the first of some events.
	requireDecodes := func(t *testing.T, decode func(outbox.Record) error, events ...outbox.Event) {
		n := outlogtest.New(t, with(nil))
		record, err := n.Log().Get(t.Context(), n.MustAppend(events...)[0].ID)
		require.NoError(t, err)
		require.NoError(t, decode(record))
	}
	old := chargedBeforeRename("a", 900)

	t.Run("a new field", func(t *testing.T) {
		type Charged struct{ N, Amount, Fee int }
		requireDecodes(t, decoderOf[Charged], old)
	})
	t.Run("a removed field", func(t *testing.T) {
		type Charged struct{ N int }
		requireDecodes(t, decoderOf[Charged], old)
	})
	t.Run("another case", func(t *testing.T) {
		type Charged struct {
			N     int
			Cents int `json:"amount"`
		}
		requireDecodes(t, decoderOf[Charged], old)
	})
	t.Run("a reader's own type", func(t *testing.T) {
		type summary struct{ N, Note int }
		requireDecodes(t, decoderOf[summary], old)
	})
	t.Run("a type that decodes itself", func(t *testing.T) { requireDecodes(t, decoderOf[Charged], old) })

	type Charged struct{ N, Cents int }
	t.Run("an event without a value in the field", func(t *testing.T) {
		requireDecodes(t, decoderOf[Charged], chargedBeforeRename("a", 0))
	})
	renamed := decoderOf[Charged]
	t.Run("an event that has both fields", func(t *testing.T) {
		type Charged struct{ N, Amount, Cents int }
		requireDecodes(t, renamed, event.Define[Charged]("card", "Charged").Event("b", Charged{1, 900, 0}), old)
	})
	t.Run("a release in between has had neither", func(t *testing.T) {
		type Charged struct{ N int }
		requireDecodes(t, renamed, old, event.Define[Charged]("card", "Charged").Event("b", Charged{}))
	})
}

func TestNewTagsOnAListAndItsItemsAreARename(t *testing.T) {
	n := outlogtest.New(t, with(nil))
	untagged := func() outbox.Event {
		type Charged struct{ Lines []struct{ UnitPrice int } }
		return event.Define[Charged]("card", "Charged").Event("a", Charged{[]struct{ UnitPrice int }{{250}}})
	}
	record, err := n.Log().Get(t.Context(), n.MustAppend(untagged())[0].ID)
	require.NoError(t, err)
	type Charged struct {
		Lines []struct {
			UnitPrice int `json:"unit_price"`
		} `json:"lines"`
	}

	require.ErrorContains(t, decoderOf[Charged](record), `"Lines.UnitPrice", but event_test.Charged now has "lines.unit_price"`)
}

// chargedHistory returns an event of each release of a type that has only gained fields.
func chargedHistory() (events []outbox.Event) {
	events = append(events, chargedBeforeRename("a", 900))
	{
		type Charged struct {
			N, Amount int
			Note      string
			Tags      []string
		}
		events = append(events, event.Define[Charged]("card", "Charged").Event("b", Charged{2, 700, "late", nil}))
	}
	{
		type Charged struct {
			N, Amount int
			Note      string
			Tags      []string
			Tip       int `json:",omitempty"`
			At        time.Time
			Lines     []struct{ Qty int }
		}
		events = append(events, event.Define[Charged]("card", "Charged").Event("c", Charged{N: 3, Amount: 500}))
	}
	{
		type Charged struct {
			N, Amount, Cents int
			Note             string
			Tags             []string
			Tip              int `json:",omitempty"`
			At               time.Time
			Lines            []struct{ Qty, Price int }
		}
		events = append(events, event.Define[Charged]("card", "Charged").Event("d", Charged{N: 4, Amount: 300, Cents: 300}))
	}
	return events
}

func TestRemovalAfterALongHistory(t *testing.T) {
	// deploy starts a consumer after that history, and returns the payloads that it has got.
	deploy := func(t *testing.T, route func(got *[]string) consumer.Route) (n *outlogtest.Node, got []string) {
		n = outlogtest.New(t, with(nil))
		n.MustAppend(chargedHistory()...)
		n.Deploy(t.Context(), with(nil), handle("ledger", route(&got)))
		n.Drain(t.Context())
		return n, got
	}

	t.Run("later fields that are optional, of other kinds or in an empty list block nothing", func(t *testing.T) {
		type Charged struct {
			N     int
			Note  string
			Tags  []string
			Tip   int `json:",omitempty"`
			At    time.Time
			Lines []struct{ Qty, Price int }
		}

		_, got := deploy(t, func(got *[]string) consumer.Route { return collects(event.Define[Charged]("card", "Charged"), got) })

		require.Len(t, got, 4)
	})

	type Charged struct{ N, Cents int }
	charged := event.Define[Charged]("card", "Charged")

	t.Run("the events from before a field of the same kind wait", func(t *testing.T) {
		n, got := deploy(t, func(got *[]string) consumer.Route { return collects(charged, got) })

		require.Equal(t, []string{"{4 300}"}, got)
		require.Contains(t, fmt.Sprint(n.Health(t.Context())),
			"func(old event_test.Charged) (event_test.Charged, error) { return old, nil }")
	})

	t.Run("the upcaster of the message declares the fields unrelated", func(t *testing.T) {
		upgraded := event.Upgrade(charged, 2, func(old Charged) (Charged, error) { return old, nil })

		_, got := deploy(t, func(got *[]string) consumer.Route { return collects(upgraded, got) })

		require.ElementsMatch(t, []string{"{1 0}", "{2 0}", "{3 0}", "{4 300}"}, got)
	})
}

func TestRepeatOfCutTextThatAnOlderGoHasEncoded(t *testing.T) {
	n := outlogtest.New(t, with(nil))
	stored := outbox.Event{ID: n.Store().NewID(), AggregateType: "note", AggregateID: "1", Type: "Noted", Payload: []byte(`"caf\ufffd"`)}
	n.MustAppend(stored)
	repeat := stored
	repeat.Payload, repeat.Data = nil, "café"[:4]

	require.True(t, n.MustAppend(repeat)[0].Repeat)
}

func decoderOf[T any](record outbox.Record) error {
	_, _, err := event.Define[T]("card", "Charged").Decode(record)
	return err
}

func TestUpcasterThatDropsTheRenamedFieldWaits(t *testing.T) {
	type Charged struct{ N, Cents int }
	type ChargedV1 struct{ N, Amount int }
	ctx, n := t.Context(), outlogtest.New(t, with(nil))
	n.MustAppend(chargedBeforeRename("a", 900))
	n.MustAppend(event.Define[Charged]("card", "Charged").Event("b", Charged{2, 700}))
	upgraded := event.Upgrade(event.Define[ChargedV1]("card", "Charged"), 2, func(old ChargedV1) (Charged, error) {
		return Charged{old.N, old.Amount}, nil
	})
	var got []string

	n.Deploy(ctx, with(nil), handle("ledger", collects(upgraded, &got)))
	n.Drain(ctx)

	require.Equal(t, []string{"{1 900}"}, got)
	require.Contains(t, fmt.Sprint(n.Health(ctx)), `the field "Cents", which its upcaster drops`)
}

func TestFieldOfARolledBackReleaseIsNotRenamed(t *testing.T) {
	withNote := func() outbox.Event {
		type Charged struct {
			N, Amount int
			Note      string `json:",omitempty"`
		}
		return event.Define[Charged]("card", "Charged").Event("b", Charged{2, 700, "late"})
	}
	type Charged struct {
		N, Amount int
		Coupon    string `json:",omitempty"`
	}
	ctx, n := t.Context(), outlogtest.New(t, with(nil))
	for _, appended := range []outbox.Event{chargedBeforeRename("a", 900), withNote(), chargedBeforeRename("c", 500)} {
		n.MustAppend(appended)
		n.Deploy(ctx, with(nil))
	}
	var got []string

	n.Deploy(ctx, with(nil), handle("ledger", collects(event.Define[Charged]("card", "Charged"), &got)))
	n.Drain(ctx)

	require.Len(t, got, 3)
}
