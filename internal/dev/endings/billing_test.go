package endings

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/dev/testkit"
	"outlog/manage"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

var (
	rentalStarted = event.Define[int]("rental", "Started") // Its Do handler has no ending.
	rentalEnded   = event.Define[int]("rental", "Ended")
	rentalRated   = event.Define[int]("rental", "Rated") // It has an Apply route, or none.
	paymentTaken  = event.Define[int]("payment", "Taken")
)

const (
	rentals        = 6
	handlerTimeout = 40 * time.Millisecond
)

// billing is a program that charges rentals, and writes each result into its table ledger.
type billing struct {
	*node.Node
	opts          node.Options
	hasApplyRoute bool

	mu         sync.Mutex
	faults     *rand.Rand // nil if nothing goes wrong
	violations []string
}

// open opens the node, and leaves it to the caller to start it.
func (b *billing) open(ctx context.Context) (err error) {
	b.opts.NoBroker, b.opts.Logger = true, slog.New(slog.DiscardHandler)
	b.opts.InboxWindow = -1 // The checks read the inbox, and two restores skip more positions than the default keeps.
	if b.Node, err = node.Open(ctx, b.opts); err != nil {
		return err
	}

	routes := []consumer.Route{rentalStarted.Do(b.mail), rentalEnded.Do(b.charge).OnDead(rentalEnded.Apply(b.markUnpaid))}
	if b.hasApplyRoute {
		routes = append(routes, rentalRated.Apply(func(context.Context, *store.Tx, consumer.Event[int]) error { return nil }))
	}
	payments := consumer.Options{
		Name: "payments", Start: consumer.Beginning, Routes: routes, Clear: clearLedger,
		MaxAttempts: 2, BackoffMin: time.Millisecond, BackoffMax: 5 * time.Millisecond, HandlerTimeout: handlerTimeout,
	}

	return errors.Join(b.Handle(payments), b.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `CREATE TABLE IF NOT EXISTS ledger (entry INTEGER PRIMARY KEY, position, rental, result)`)
		return err
	}))
}

func clearLedger(ctx context.Context, tx *store.Tx, after int64) error {
	_, err := tx.ExecContext(ctx, `DELETE FROM ledger WHERE position > ?`, after)
	return err
}

// roll returns a number below n. Without faults it is n-1.
func (b *billing) roll(n int) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.faults == nil {
		return n - 1
	}
	return b.faults.IntN(n)
}

func (b *billing) oneIn(n int) bool { return b.roll(n) == 0 }

func (b *billing) endFaults() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.faults = nil
}

func (b *billing) appendRandomEvents(ctx context.Context, count int) error {
	events := make([]outbox.Event, count)
	for i := range events {
		definitions := []event.Type[int]{rentalStarted, rentalStarted, rentalRated, rentalEnded, rentalEnded, rentalEnded}
		events[i] = definitions[b.roll(len(definitions))].Event(fmt.Sprint(b.roll(rentals)), 500)
	}

	return b.Update(ctx, func(tx *store.Tx) error {
		_, err := b.Append(ctx, tx, events...)
		return err
	})
}

// checkIsDue notes a violation if a handler is called although its event or a later one of its rental is paid.
func (b *billing) checkIsDue(ctx context.Context, e consumer.Event[int]) error {
	const query = `SELECT position FROM ledger WHERE rental = ? AND position >= ? AND result = 'paid'`

	var paid int64
	isPaid, err := store.Found(b.Store().Reader().QueryRowContext(ctx, query, e.AggregateID, e.Position), &paid)
	if isPaid {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.violations = append(b.violations, fmt.Sprintf("%d was handled after %d was paid", e.Position, paid))
	}
	return err
}

func (b *billing) mail(ctx context.Context, e consumer.Event[int]) error { return b.checkIsDue(ctx, e) }

func (b *billing) charge(ctx context.Context, e consumer.Event[int]) error {
	if err := b.checkIsDue(ctx, e); err != nil {
		return err
	}

	err := consumer.Then(ctx, func(ctx context.Context, tx *store.Tx) error {
		if _, err := b.Append(ctx, tx, paymentTaken.Event(e.ID, e.Data)); err != nil {
			return err
		}
		return b.book(ctx, tx, e, "paid")
	})

	switch b.roll(16) {
	case 0:
		return errors.New("the response was lost")
	case 1:
		return consumer.Permanent(errors.New("the card is declined"))
	case 2:
		<-ctx.Done()
		return ctx.Err()
	case 3:
		time.Sleep(2 * handlerTimeout) // A late success counts.
	case 4, 5, 6, 7:
		time.Sleep(time.Duration(b.roll(5)) * time.Millisecond)
	}
	return err
}

func (b *billing) markUnpaid(ctx context.Context, tx *store.Tx, e consumer.Event[int]) error {
	return b.book(ctx, tx, e, "unpaid")
}

// book writes an entry, and sometimes fails afterwards.
func (b *billing) book(ctx context.Context, tx *store.Tx, e consumer.Event[int], result string) error {
	const insert = `INSERT INTO ledger (position, rental, result) VALUES (?, ?, ?)`
	if _, err := tx.ExecContext(ctx, insert, e.Position, e.AggregateID, result); err != nil {
		return err
	}

	switch b.roll(20) {
	case 0:
		return errors.New("the ledger is closed")
	case 1:
		panic("the ledger is broken")
	}
	return nil
}

// contradictions has a query for each state that no moment may have. Each returns positions.
var contradictions = map[string]string{
	"booked twice": `SELECT position FROM ledger GROUP BY position, result HAVING count(*) > 1`,
	"paid and not done": `
		SELECT position FROM ledger WHERE result = 'paid' EXCEPT SELECT position FROM outlog_inbox`,
	"done and not paid": `
		SELECT position FROM outlog_inbox JOIN outbox USING (position) WHERE type = 'Ended'
		EXCEPT SELECT position FROM ledger WHERE result = 'paid'`,
	"dead without a reaction": `
		SELECT position FROM outlog_parked k JOIN outbox USING (position)
		WHERE type = 'Ended' AND state = 'dead' AND last_error NOT LIKE 'its OnDead has failed too%'
		EXCEPT SELECT position FROM ledger WHERE result = 'unpaid'`,
	"booked after it or a later event was paid": `
		SELECT l.position FROM ledger l
		JOIN ledger earlier ON earlier.rental = l.rental AND earlier.entry < l.entry
		WHERE earlier.result = 'paid' AND earlier.position >= l.position`,
	"paid without exactly one event": `
		SELECT position FROM ledger JOIN outbox input USING (position)
		WHERE result = 'paid' AND 1 <> (SELECT count(*) FROM outbox WHERE aggregate_id = input.event_id)`,
}

func (b *billing) positions(t *testing.T, query string) []int64 {
	t.Helper()
	positions, err := store.All(t.Context(), b.Store().Reader(), func(rows *sql.Rows, p *int64) error { return rows.Scan(p) }, query)
	require.NoError(t, err)
	return positions
}

func (b *billing) requireConsistent(t *testing.T) {
	t.Helper()
	for description, query := range contradictions {
		require.Empty(t, b.positions(t, query), description)
	}

	results, err := b.Store().Verify(t.Context())
	require.NoError(t, err)
	for _, result := range results {
		require.True(t, result.OK, "%s: %s", result.Name, result.Detail)
	}
}

// requireAllPaid lets the running node finish without further faults, and checks its ledger.
func (b *billing) requireAllPaid(t *testing.T) {
	t.Helper()
	b.endFaults()
	for retried := 1; retried > 0; {
		require.NoError(t, b.Drain(testkit.Limited(t)))

		var err error
		retried, err = manage.RetryAll(t.Context(), b.Node, "payments")
		require.NoError(t, err)
	}

	b.requireConsistent(t)
	ended := b.positions(t, `SELECT position FROM outbox WHERE type = 'Ended' ORDER BY 1`)
	require.Equal(t, ended, b.positions(t, `SELECT position FROM ledger WHERE result = 'paid' ORDER BY 1`))

	b.mu.Lock()
	defer b.mu.Unlock()
	require.Empty(t, b.violations)
}
