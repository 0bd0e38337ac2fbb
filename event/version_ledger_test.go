package event_test

import (
	"context"
	"database/sql"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

// booking is one line of the ledger. Its amount is in tenths of a cent.
type booking struct {
	aggregate string
	n, amount int
}

type ledgerRoutes struct{ apply, do consumer.Route }

func books[T any](n *outlogtest.Node, definition event.Type[T], read func(T) (number, amount int)) ledgerRoutes {
	book := func(ctx context.Context, tx *store.Tx, kind string, e consumer.Event[T]) error {
		number, amount := read(e.Data)
		_, err := tx.ExecContext(ctx, `INSERT INTO bookings VALUES (?, ?, ?, ?)`, kind, e.AggregateID, number, amount)
		return err
	}
	return ledgerRoutes{
		definition.Apply(func(ctx context.Context, tx *store.Tx, e consumer.Event[T]) error { return book(ctx, tx, "apply", e) }),
		definition.Do(func(ctx context.Context, e consumer.Event[T]) error {
			return n.Update(ctx, func(tx *store.Tx) error { return book(ctx, tx, "do", e) })
		}),
	}
}

// payment is a request that a client may repeat, also to a later release.
type payment struct {
	booking
	id        string
	version   int // 0 for a salary
	notBefore time.Time
}

// ledger runs the releases of a service that books invoices and salaries. Release n knows version n of an
// invoice's event, either from its definitions or from a registry.
type ledger struct {
	t        *testing.T
	node     *outlogtest.Node
	random   *rand.Rand
	release  int
	registry *outbox.Registry
	payments []payment
}

const lastRelease = 4

func (l *ledger) deploy(release int, usesRegistry bool) {
	l.release, l.registry = release, nil
	n := l.node
	invoices := []ledgerRoutes{
		books(n, paid1, func(p paidV1) (int, int) { return p.N, 1000 * p.Euros }),
		books(n, paid2, func(p paidV2) (int, int) { return p.N, 10 * p.Amount }),
		books(n, paid3, func(p paidV3) (int, int) { return p.N, p.Amount }),
		books(n, paid4, func(p paidV4) (int, int) { return p.N, p.Amount }),
	}[release-1]
	if usesRegistry {
		l.registry = registryOf(l.t, "invoice", outbox.Upcaster(toV2))
		invoices = books(n, plain2, func(p paidV2) (int, int) { return p.N, 10 * p.Amount })
	}
	salaries := books(n, salaryPaid, func(s salary) (int, int) { return s.N, s.Net })

	n.Deploy(l.t.Context(), with(l.registry), handle("apply", invoices.apply, salaries.apply), handle("do", invoices.do, salaries.do))
	n.Drain(l.t.Context())
}

func (l *ledger) eventOf(p payment, version int) outbox.Event {
	first, second := paid1, paid2
	if l.registry != nil {
		first, second = paid1.AtVersion(1), plain2
	}

	e := []outbox.Event{
		salaryPaid.Event(p.aggregate, salary{p.n, p.amount}),
		first.Event(p.aggregate, paidV1{p.n, p.amount / 1000}),
		second.Event(p.aggregate, paidV2{p.n, p.amount / 10}),
		paid3.Event(p.aggregate, paidV3{p.n, p.amount}),
		paid4.Event(p.aggregate, paidV4{N: p.n, Amount: p.amount}),
	}[version]
	e.ID, e.NotBefore = p.id, p.notBefore
	return e
}

// pay appends new payments, mostly in the release's own version, and repeats earlier ones.
func (l *ledger) pay(count int) {
	for range count {
		p := payment{id: l.node.Store().NewID(), version: min(l.random.IntN(l.release+3), l.release)}
		p.booking = booking{fmt.Sprint(p.version > 0, l.random.IntN(20)), len(l.payments), 1000 * (1 + l.random.IntN(99))}
		if l.random.IntN(8) == 0 {
			p.notBefore = time.Now().Add(time.Millisecond)
		}

		if l.random.IntN(8) == 0 {
			appendFromSecondProgram(l.t, l.node, l.registry, l.eventOf(p, p.version))
		} else {
			l.node.MustAppend(l.eventOf(p, p.version))
		}
		l.payments = append(l.payments, p)
		time.Sleep(time.Until(p.notBefore)) // Until it is due, a later event may overtake it.

		if old := l.payments[l.random.IntN(len(l.payments))]; old.version > 0 && old.version <= l.release {
			version := old.version + l.random.IntN(l.release-old.version+1)
			require.True(l.t, l.node.MustAppend(l.eventOf(old, version))[0].Repeat)
		}
	}
}

// Releases are deployed in a random order, and leave events unread. Each amount must be booked once, in
// its aggregate's order.
func TestRandomReleases(t *testing.T) {
	for name, hasRegistry := range map[string]bool{"definitions": false, "release 2 has a registry": true} {
		t.Run(name, func(t *testing.T) {
			ctx := t.Context()
			n := outlogtest.New(t, with(nil), outlogtest.Schema(`CREATE TABLE bookings (kind, aggregate, n, amount)`))
			l := &ledger{t: t, node: n, random: rand.New(rand.NewPCG(testkit.Seed(t), 0))}

			for range testkit.Sized(8, 40) {
				release := 1 + l.random.IntN(lastRelease)
				if hasRegistry {
					release = max(release, 2) // A plain definition has no protection from a registry's events.
				}
				l.deploy(release, hasRegistry && release == 2)

				l.pay(l.random.IntN(10))
				n.Drain(ctx)
				require.NoError(t, n.StopConsumer(ctx, "apply"))
				require.NoError(t, n.StopConsumer(ctx, "do"))
				l.pay(l.random.IntN(10))
			}
			l.deploy(lastRelease, false)

			l.requireBooked("apply")
			l.requireBooked("do")
		})
	}
}

func (l *ledger) requireBooked(kind string) {
	scan := func(rows *sql.Rows, b *booking) error { return rows.Scan(&b.aggregate, &b.n, &b.amount) }
	bookings, err := store.All(l.t.Context(), l.node.Store().Reader(), scan,
		`SELECT aggregate, n, amount FROM bookings WHERE kind = ? ORDER BY rowid`, kind)
	require.NoError(l.t, err)

	want, got := map[string][]booking{}, map[string][]booking{}
	for _, p := range l.payments {
		want[p.aggregate] = append(want[p.aggregate], p.booking)
	}
	for _, b := range bookings {
		got[b.aggregate] = append(got[b.aggregate], b)
	}
	require.Equal(l.t, want, got, kind)
}

func appendFromSecondProgram(t *testing.T, n *outlogtest.Node, registry *outbox.Registry, e outbox.Event) {
	db, err := store.Open(t.Context(), store.Options{Path: n.Store().Path(), NoMigrate: true})
	require.NoError(t, err)
	defer db.Close()
	log, err := outbox.Open(t.Context(), db)
	require.NoError(t, err)
	log.Use(registry)

	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := log.Append(t.Context(), tx, e)
		return err
	}))
}
