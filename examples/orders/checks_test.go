package orders

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// checksFixture is a database with orders in every state.
type checksFixture struct {
	*serviceFixture
	applied      Receipt // applied by both consumers
	cancelled    Receipt // cancelled, and applied by both
	parked       Receipt // its cancellation is parked at both
	parkedCancel Receipt // that cancellation
	fresh        Receipt // seen by no consumer
}

func newChecksFixture(t *testing.T) *checksFixture {
	f := &checksFixture{serviceFixture: newUnverifiedFixture(t)}
	f.applied, f.cancelled, f.parked = f.place(sampleOrder), f.place(sampleOrder), f.place(sampleOrder)
	f.cancel(f.cancelled.OrderID)
	f.parkedCancel = f.cancel(f.parked.OrderID)
	for _, name := range []string{Inventory, Notifications} {
		f.consume(name, allEvents, f.parkedCancel.EventID)
	}
	f.fresh = f.place(Order{CustomerID: "bob", Lines: []Line{{SKU: "pen", Qty: 1, UnitPriceCents: 100}}})
	require.Empty(t, f.failedChecks())
	return f
}

// prune removes the log up to a position, as outlog does.
func (f *serviceFixture) prune(through int64) {
	f.exec(`UPDATE outlog_meta SET pruned_through = ?`, through)
	f.exec(`DELETE FROM outbox WHERE position <= ?`, through)
	f.exec(`DELETE FROM outlog_inbox WHERE position <= ?`, through)
	require.Empty(f.t, f.failedChecks())
}

// TestTamper changes one thing at a time and names the checks that must see it.
func TestTamper(t *testing.T) {
	t.Parallel()
	const orders, notified, stock = "orders and their events", "one notification per event", "reserved stock"
	for _, tc := range []struct {
		name       string
		tamper     func(f *checksFixture)
		wantFailed []string
	}{
		{
			name: "reservation doubled",
			tamper: func(f *checksFixture) {
				f.exec(`UPDATE reservations SET qty = 2 * qty WHERE order_id = ? AND sku = 'pen'`, f.applied.OrderID)
			},
			wantFailed: []string{stock},
		},
		{
			name: "reservation and stock doubled",
			tamper: func(f *checksFixture) {
				f.exec(`UPDATE reservations SET qty = qty + 5 WHERE order_id = ? AND sku = 'pen'`, f.applied.OrderID)
				f.exec(`UPDATE inventory SET reserved = reserved + 5 WHERE sku = 'pen'`)
			},
			wantFailed: []string{stock},
		},
		{
			name: "reservation removed",
			tamper: func(f *checksFixture) {
				f.exec(`DELETE FROM reservations WHERE order_id = ? AND sku = 'ink'`, f.applied.OrderID)
			},
			wantFailed: []string{stock},
		},
		{
			name: "reservation and stock removed, cancellation parked",
			tamper: func(f *checksFixture) {
				f.exec(`DELETE FROM reservations WHERE order_id = ? AND sku = 'ink'`, f.parked.OrderID)
				f.exec(`UPDATE inventory SET reserved = reserved - 1 WHERE sku = 'ink'`)
			},
			wantFailed: []string{stock},
		},
		{
			name: "reservation of a SKU not ordered",
			tamper: func(f *checksFixture) {
				f.exec(`INSERT INTO reservations VALUES (?, 'gum', 1, ?)`, f.applied.OrderID, f.applied.EventID)
				f.exec(`INSERT INTO inventory VALUES ('gum', 0, 1)`)
			},
			wantFailed: []string{stock},
		},
		{
			name: "reservation of a cancelled order",
			tamper: func(f *checksFixture) {
				f.exec(`INSERT INTO reservations VALUES (?, 'pen', 5, ?)`, f.cancelled.OrderID, f.cancelled.EventID)
				f.exec(`UPDATE inventory SET reserved = reserved + 5 WHERE sku = 'pen'`)
			},
			wantFailed: []string{stock},
		},
		{
			name: "reservation before its event is applied",
			tamper: func(f *checksFixture) {
				f.exec(`INSERT INTO reservations VALUES (?, 'pen', 1, ?)`, f.fresh.OrderID, f.fresh.EventID)
				f.exec(`UPDATE inventory SET reserved = reserved + 1 WHERE sku = 'pen'`)
			},
			wantFailed: []string{stock},
		},
		{
			name: "reservation by another event",
			tamper: func(f *checksFixture) {
				f.exec(`UPDATE reservations SET event_id = ? WHERE order_id = ?`, f.fresh.EventID, f.applied.OrderID)
			},
			wantFailed: []string{stock},
		},
		{
			name: "reserved stock changed",
			tamper: func(f *checksFixture) {
				f.exec(`UPDATE inventory SET reserved = reserved + 1 WHERE sku = 'ink'`)
			},
			wantFailed: []string{stock},
		},
		{
			name: "stock row removed",
			tamper: func(f *checksFixture) {
				f.exec(`DELETE FROM inventory WHERE sku = 'ink'`)
			},
			wantFailed: []string{stock},
		},
		{
			name: "stock of nothing reserved",
			tamper: func(f *checksFixture) {
				f.exec(`INSERT INTO inventory VALUES ('gum', 0, 1)`)
			},
			wantFailed: []string{stock},
		},

		{
			name: "notification removed",
			tamper: func(f *checksFixture) {
				f.exec(`DELETE FROM notifications WHERE event_id = ?`, f.applied.EventID)
			},
			wantFailed: []string{notified},
		},
		{
			name: "notification removed where only cancellations were left out",
			tamper: func(f *checksFixture) {
				for _, name := range []string{Inventory, Notifications} {
					f.exec(`INSERT INTO outlog_skips (consumer, after_position, through_position, type, skipped_at)
						VALUES (?, 0, ?, 'OrderCancelled', 1)`,
						name, f.applied.Position)
				}
				require.Empty(f.t, f.failedChecks())
				f.exec(`DELETE FROM notifications WHERE event_id = ?`, f.applied.EventID)
			},
			wantFailed: []string{notified},
		},
		{
			name: "notification of another kind",
			tamper: func(f *checksFixture) {
				f.exec(`UPDATE notifications SET kind = 'order_cancelled' WHERE event_id = ?`, f.applied.EventID)
			},
			wantFailed: []string{notified},
		},
		{
			name: "notification of another order",
			tamper: func(f *checksFixture) {
				f.exec(`UPDATE notifications SET order_id = ? WHERE event_id = ?`, f.fresh.OrderID, f.applied.EventID)
			},
			wantFailed: []string{notified},
		},
		{
			name: "notification without an event",
			tamper: func(f *checksFixture) {
				f.exec(`INSERT INTO notifications VALUES ('x', ?, 'order_created', 'ada', '', 1)`, f.applied.OrderID)
			},
			wantFailed: []string{notified},
		},
		{
			name: "notification before its event is applied",
			tamper: func(f *checksFixture) {
				f.exec(`INSERT INTO notifications VALUES (?, ?, 'order_created', 'bob', '', 1)`,
					f.fresh.EventID, f.fresh.OrderID)
			},
			wantFailed: []string{notified},
		},
		{
			name: "notification of a parked event",
			tamper: func(f *checksFixture) {
				f.exec(`INSERT INTO notifications VALUES (?, ?, 'order_cancelled', 'ada', '', 1)`,
					f.parkedCancel.EventID, f.parked.OrderID)
			},
			wantFailed: []string{notified},
		},

		{
			name: "event removed",
			tamper: func(f *checksFixture) {
				f.exec(`DROP TRIGGER outbox_no_delete`)
				f.exec(`DELETE FROM outbox WHERE position = ?`, f.applied.Position)
			},
			wantFailed: []string{orders, notified, stock},
		},
		{
			name: "first event of two removed",
			tamper: func(f *checksFixture) {
				f.exec(`DROP TRIGGER outbox_no_delete`)
				f.exec(`DELETE FROM outbox WHERE position = ?`, f.cancelled.Position)
			},
			wantFailed: []string{orders, notified},
		},
		{
			name: "event not applied yet removed",
			tamper: func(f *checksFixture) {
				f.exec(`DROP TRIGGER outbox_no_delete`)
				f.exec(`DELETE FROM outbox WHERE position = ?`, f.fresh.Position)
			},
			wantFailed: []string{orders, notified, stock},
		},
		{
			name: "event without an order",
			tamper: func(f *checksFixture) {
				f.exec(`INSERT INTO outbox_append (aggregate_type, aggregate_id, type, payload)
					VALUES ('order', 'x', 'OrderCreated', '{}')`)
			},
			wantFailed: []string{orders, notified},
		},
		{
			name: "order removed",
			tamper: func(f *checksFixture) {
				f.exec(`DELETE FROM orders WHERE id = ?`, f.applied.OrderID)
			},
			wantFailed: []string{orders, notified, stock},
		},
		{
			name: "order and lines removed",
			tamper: func(f *checksFixture) {
				f.exec(`DELETE FROM order_lines WHERE order_id = ?`, f.fresh.OrderID)
				f.exec(`DELETE FROM orders WHERE id = ?`, f.fresh.OrderID)
			},
			wantFailed: []string{orders, notified},
		},
		{
			name: "order without an event",
			tamper: func(f *checksFixture) {
				f.exec(`INSERT INTO orders VALUES ('01ARZ3NDEKTSV4RRFFQ69G5FAV', 'ada', 'created', 1, 0, 1)`)
			},
			wantFailed: []string{orders, notified},
		},
		{
			name: "order cancelled by hand",
			tamper: func(f *checksFixture) {
				f.exec(`UPDATE orders SET status = 'cancelled' WHERE id = ?`, f.applied.OrderID)
			},
			wantFailed: []string{orders, stock},
		},
		{
			name: "order cancelled by hand, version too",
			tamper: func(f *checksFixture) {
				f.exec(`UPDATE orders SET status = 'cancelled', version = 2 WHERE id = ?`, f.fresh.OrderID)
			},
			wantFailed: []string{orders, notified},
		},
		{
			name: "order revived by hand",
			tamper: func(f *checksFixture) {
				f.exec(`UPDATE orders SET status = 'created' WHERE id = ?`, f.cancelled.OrderID)
			},
			wantFailed: []string{orders, stock},
		},
		{
			name: "total changed",
			tamper: func(f *checksFixture) {
				f.exec(`UPDATE orders SET total_cents = 1 WHERE id = ?`, f.fresh.OrderID)
			},
			wantFailed: []string{orders},
		},
		{
			name: "line changed",
			tamper: func(f *checksFixture) {
				f.exec(`UPDATE order_lines SET qty = 9 WHERE order_id = ? AND line_no = 1`, f.applied.OrderID)
			},
			wantFailed: []string{orders, stock},
		},
		{
			name: "lines without an order",
			tamper: func(f *checksFixture) {
				f.exec(`INSERT INTO order_lines VALUES ('x', 1, 'pen', 1, 1)`)
			},
			wantFailed: []string{orders},
		},

		{
			name: "pruned: nothing wrong",
			tamper: func(f *checksFixture) {
				f.prune(f.parked.Position)
			},
			wantFailed: nil,
		},
		{
			name: "pruned: order removed",
			tamper: func(f *checksFixture) {
				f.prune(f.parked.Position)
				f.exec(`DELETE FROM orders WHERE id = ?`, f.applied.OrderID)
			},
			wantFailed: []string{orders, notified, stock},
		},
		{
			name: "pruned: order cancelled by hand",
			tamper: func(f *checksFixture) {
				f.prune(f.parked.Position)
				f.exec(`UPDATE orders SET status = 'cancelled', version = 2 WHERE id = ?`, f.applied.OrderID)
			},
			wantFailed: []string{orders, notified, stock},
		},
		{
			name: "pruned: notification removed",
			tamper: func(f *checksFixture) {
				f.prune(f.parked.Position)
				f.exec(`DELETE FROM notifications WHERE event_id = ?`, f.applied.EventID)
			},
			wantFailed: []string{notified},
		},
		{
			name: "pruned: notification replaced by a second one",
			tamper: func(f *checksFixture) {
				f.prune(f.parked.Position)
				f.exec(`UPDATE notifications SET order_id = ? WHERE event_id = ?`, f.cancelled.OrderID, f.applied.EventID)
			},
			wantFailed: []string{notified},
		},
		{
			name: "pruned: notification of an order with no such event",
			tamper: func(f *checksFixture) {
				f.prune(f.parked.Position)
				f.exec(`UPDATE notifications SET kind = 'order_cancelled' WHERE event_id = ?`, f.applied.EventID)
			},
			wantFailed: []string{notified},
		},
		{
			name: "pruned: reservation doubled",
			tamper: func(f *checksFixture) {
				f.prune(f.parked.Position)
				f.exec(`UPDATE reservations SET qty = 2 * qty WHERE order_id = ?`, f.applied.OrderID)
			},
			wantFailed: []string{stock},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := newChecksFixture(t)

			tc.tamper(f)

			failed := f.failedChecks()
			for _, check := range []string{orders, notified, stock} {
				if slices.Contains(tc.wantFailed, check) {
					require.Contains(t, failed, check)
					t.Log(failed[check])
				} else {
					require.NotContains(t, failed, check)
				}
			}
		})
	}
}

// TestChecksPassAtEveryStep verifies after every single event that a consumer
// applies or parks, and after every write: the checks know at each moment what
// must be there.
func TestChecksPassAtEveryStep(t *testing.T) {
	f := newUnverifiedFixture(t)
	requireChecksPass := func() {
		t.Helper()
		require.Empty(t, f.failedChecks())
	}
	requireChecksPass() // no order, no consumer

	var placed []Receipt
	for range 4 {
		placed = append(placed, f.place(sampleOrder))
		requireChecksPass() // no consumer
	}

	f.cancel(placed[1].OrderID)
	f.cancel(placed[2].OrderID)
	for _, name := range []string{Inventory, Notifications} {
		for range 7 {
			f.consume(name, 1, placed[2].EventID) // it blocks its cancellation
			requireChecksPass()
		}
	}

	f.cancel(placed[3].OrderID)
	requireChecksPass()

	f.exec(`DELETE FROM outlog_inbox`) // pruned: the cursor is past them
	requireChecksPass()
}

// TestChecksFromAPrunedLog has consumers begin when part of the log is gone: the checks ignore
// earlier events.
func TestChecksFromAPrunedLog(t *testing.T) {
	f := newUnverifiedFixture(t)
	pruned, cancelledLater := f.place(sampleOrder), f.place(sampleOrder)
	f.prune(cancelledLater.Position)
	f.cancel(cancelledLater.OrderID)
	kept := f.place(sampleOrder)

	for _, name := range []string{Inventory, Notifications} {
		f.exec(`INSERT INTO outlog_consumers (name, position, start_position, types, created_at, updated_at)
			VALUES (?, ?2, ?2, '[]', 1, 1)`,
			name, cancelledLater.Position)
		require.Empty(t, f.failedChecks())
		f.consume(name, allEvents)
		require.Empty(t, f.failedChecks())
	}

	require.Equal(t, int64(2), f.queryInt(`SELECT count(*) FROM reservations WHERE order_id = ?`, kept.OrderID))
	require.Zero(t, f.queryInt(`SELECT count(*) FROM reservations WHERE order_id = ?`, pruned.OrderID))
}
