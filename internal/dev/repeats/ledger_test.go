package repeats

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// A deposit leads to a fee, that to an invoice two hours later, and that to two equal charges.
var (
	deposited = event.Define[int]("deposit", "Deposited")
	feeBooked = event.Define[int]("fee", "Booked")
	invoiced  = event.Define[int]("invoice", "Invoiced")
	charged   = event.Define[int]("charge", "Charged")
)

// For the deposits that survive, a bank books the same events under the same ids with dead letters, pruning,
// rollbacks, resets and restores as without them. Its payment provider sees no other idempotency key.
func TestLedger(t *testing.T) {
	hours, firstSeed := testkit.Sized(12, 40), testkit.Seed(t)
	var wantBooks []string
	synctest.Test(t, func(t *testing.T) { wantBooks = newBank(t, nil).run(hours) })
	require.Len(t, wantBooks, hours*depositsPerHour*5)

	for seed := firstSeed; seed < firstSeed+testkit.Sized[uint64](1, 4); seed++ {
		synctest.Test(t, func(t *testing.T) {
			b := newBank(t, rand.New(rand.NewPCG(seed, 0)))
			books := b.run(hours)

			isLost := func(row string) bool { return !slices.Contains(b.deposits, strings.Fields(row)[0]) }
			require.Equal(t, slices.DeleteFunc(slices.Clone(wantBooks), isLost), books, "seed %d", seed)
			require.Subset(t, wantBooks, b.providerCalls, "seed %d", seed)
		})
	}
}

const depositsPerHour = 3

type bank struct {
	service
	pool     *sql.DB
	clock    clock
	dir      string
	deposits []string // those that no restore has undone

	backupDir        string
	backedUpDeposits int

	mu            sync.Mutex
	faults        *rand.Rand // nil if nothing goes wrong
	providerCalls []string
}

func newBank(t *testing.T, faults *rand.Rand) *bank {
	b := &bank{service: service{t: t}, clock: clock{start: time.Now()}, dir: t.TempDir(), faults: faults}
	b.open()
	return b
}

func (b *bank) open() {
	b.service = openService(b.t, node.Options{Dir: b.dir, NoBroker: true, Now: b.clock.now})
	b.pool = b.Store().OpenSQL()
	b.book("Deposited", "Booked", "Invoiced", "Charged")
	b.handle("fees", deposited.Apply(b.bookFee))
	b.handle("billing", feeBooked.Do(b.scheduleInvoice), invoiced.Do(b.requestCharges))
	b.handle("payments", charged.Do(b.callProvider))
	b.start()
}

func (b *bank) close() { require.NoError(b.t, errors.Join(b.Close(), b.pool.Close())) }

// run takes deposits for some hours, finishes all work without further faults, and returns the books.
func (b *bank) run(hours int) []string {
	defer b.close()
	for hour := range hours {
		for i := range depositsPerHour {
			deposit := deposited.Event(fmt.Sprint(hour, "-", i), 100*hour)
			deposit.ID = ulid.MustNew(ulid.Timestamp(b.clock.now())+uint64(i), nil).String()
			require.NoError(b.t, b.commit(b.t.Context(), deposit))
			b.deposits = append(b.deposits, deposit.AggregateID)
		}
		b.disturb()
		b.drain()
		b.clock.advance(time.Hour)
	}

	b.mu.Lock()
	b.faults = nil
	b.mu.Unlock()
	for range 3 {
		b.drain()
		b.retryDeadLetters()
		b.clock.advance(day)
	}
	b.drain()
	b.verify()
	return b.column(`SELECT concat_ws(' ', aggregate, type, payload, id) FROM books ORDER BY 1`)
}

func (b *bank) disturb() {
	if b.oneIn(8) { // Version 0.9 has appended the events that are in the log.
		b.drain()
		b.exec(`DELETE FROM outlog_receipts WHERE event_id IN (SELECT event_id FROM outbox)`)
		b.exec(`UPDATE outlog_meta SET receipts_after = coalesce((SELECT max(position) FROM outbox), receipts_after)`)
	}
	if b.oneIn(2) {
		b.prune(90*time.Minute, 2*time.Hour)
	}
	for _, name := range []string{"fees", "billing"} {
		if b.oneIn(5) {
			b.replay(name)
		}
	}
	if b.oneIn(6) {
		b.retryDeadLetters()
	}

	if b.backupDir == "" && b.oneIn(4) {
		b.backupDir, b.backedUpDeposits = b.t.TempDir(), len(b.deposits)
		require.NoError(b.t, b.Store().Backup(b.t.Context(), node.DatabasePath(b.backupDir)))
	}
	if b.backupDir != "" && b.oneIn(3) {
		b.close()
		b.dir, b.backupDir = b.backupDir, ""
		b.deposits = b.deposits[:b.backedUpDeposits]
		b.open()
	}
}

func (b *bank) oneIn(n int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.faults != nil && b.faults.IntN(n) == 0
}

// outcome is what a handler returns after it has appended.
func (b *bank) outcome() error {
	switch {
	case b.oneIn(8):
		return consumer.Permanent(errors.New("no mail address"))
	case b.oneIn(6):
		return consumer.Later(nil, 5*time.Hour)
	}
	return nil
}

func (b *bank) bookFee(ctx context.Context, tx *store.Tx, e consumer.Event[int]) error {
	if _, err := b.Append(ctx, tx, feeBooked.Event(e.AggregateID, e.Data/100)); err != nil {
		return err
	}
	return b.outcome()
}

func (b *bank) scheduleInvoice(ctx context.Context, e consumer.Event[int]) error {
	invoice := invoiced.Event(e.AggregateID, e.Data)
	invoice.NotBefore = b.clock.now().Add(2 * time.Hour)
	invoice.Headers = map[string]string{outbox.CausationID: "a handler may set this"}
	return b.commitWithRetries(ctx, invoice)
}

func (b *bank) requestCharges(ctx context.Context, e consumer.Event[int]) error {
	return b.commitWithRetries(ctx, charged.Event(e.AggregateID, e.Data), charged.Event(e.AggregateID, e.Data))
}

func (b *bank) commitWithRetries(ctx context.Context, events ...outbox.Event) error {
	tx, err := b.pool.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if _, err := b.Append(ctx, tx, events...); err != nil {
		return err
	}

	if b.oneIn(4) {
		return errors.Join(tx.Rollback(), b.commitWithRetries(ctx, events...))
	}
	return errors.Join(tx.Commit(), b.outcome())
}

func (b *bank) callProvider(_ context.Context, e consumer.Event[int]) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.providerCalls = append(b.providerCalls, fmt.Sprintf("%s %s %d %s", e.AggregateID, e.Type, e.Data, e.ID))
	return nil
}
