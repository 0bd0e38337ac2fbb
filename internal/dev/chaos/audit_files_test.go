package chaos

import (
	"context"
	"database/sql"
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/examples/orders"
	"outlog/internal/admin/serviceclient"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/relay"
	"outlog/store"
)

// createFinishedDir makes a directory as a service leaves it, with 20 orders, and returns
// what its client was told. The first order is cancelled.
func createFinishedDir(t *testing.T) (string, []order) {
	t.Helper()
	dir := t.TempDir()
	n, err := node.Open(t.Context(), node.Options{Dir: dir, Migrations: []store.Migrations{orders.Migrations()}})
	require.NoError(t, err)
	for _, c := range orders.Consumers() {
		require.NoError(t, n.Handle(c))
	}
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- n.Run(ctx) }()
	s := orders.New(n, nil)
	var list []order
	for i := range 20 {
		o := newOrder(1, i)
		o.shouldCancel = i == 0
		r, err := s.Place(ctx, o.key, o.body)
		require.NoError(t, err)
		o.id, o.eventID = r.OrderID, r.EventID
		if o.shouldCancel {
			_, err := s.Cancel(ctx, "", o.id)
			require.NoError(t, err)
		}
		list = append(list, o)
	}
	require.NoError(t, AwaitCaughtUp(ctx, dir, stallTimeout))
	stop()
	require.NoError(t, testkit.Receive(t, ended))
	require.NoError(t, n.Close())
	return dir, list
}

// TestAuditFindsDamage does to finished directories what a fault of outlog would
// do, and checks that the outside check counts it.
func TestAuditFindsDamage(t *testing.T) {
	whole, list := createFinishedDir(t)
	first, second := list[0], list[1] // the first is cancelled
	created := "(SELECT event_id FROM outbox WHERE aggregate_id = '" + second.id + "')"
	cancelled := "(SELECT event_id FROM outbox WHERE aggregate_id = '" + first.id + "' AND aggregate_version = 2)"
	for name, c := range map[string]struct {
		sql    string
		stream func(t *testing.T, n *node.Node)
		list   []order
		gone   []string
		want   violations
		checks bool // verify passes: it knows nothing of the clients
	}{
		"nothing":                       {checks: true},
		"a notification is missing":     {sql: `DELETE FROM notifications WHERE event_id = ` + created, want: violations{Lost: 1}},
		"a reservation is missing":      {sql: `DELETE FROM reservations WHERE order_id = '` + second.id + `'`, want: violations{Lost: 1}},
		"an effect was never applied":   {sql: `DELETE FROM outlog_inbox WHERE consumer = 'inventory' AND event_id = ` + created, want: violations{Lost: 1}},
		"a cancellation had no effect":  {sql: `INSERT INTO reservations (order_id, sku, qty, event_id) SELECT aggregate_id, 'SKU-00', 1, event_id FROM outbox WHERE position = 1`, want: violations{Lost: 1}},
		"an accepted order is missing":  {list: append(slices.Clone(list), order{id: "never", eventID: "never"}), want: violations{Lost: 1}, checks: true},
		"a reservation was made twice":  {sql: `UPDATE reservations SET qty = 2 * qty WHERE (order_id, sku) = (SELECT order_id, sku FROM reservations LIMIT 1)`, want: violations{Duplicated: 1}},
		"an order was placed twice":     {list: list[:19], want: violations{Duplicated: 1}, checks: true},
		"effects in the wrong order":    {sql: `UPDATE outlog_inbox SET applied_at = applied_at - 60000000 WHERE consumer = 'inventory' AND event_id = ` + cancelled, want: violations{OutOfOrder: 1}, checks: true},
		"an effect of no event":         {sql: `INSERT INTO outlog_inbox (consumer, event_id, position, applied_at) VALUES ('inventory', 'ghost', 1, 1)`, want: violations{Ghosts: 1}},
		"what was undone has come back": {gone: []string{first.eventID}, want: violations{Ghosts: 1}, checks: true},
		"a message of no event": {stream: func(t *testing.T, n *node.Node) {
			require.NoError(t, n.Broker().PublishRaw(t.Context(), "outlog.order.OrderCreated", nil, []byte("{}")))
		}, want: violations{Ghosts: 1}},
		"a message twice": {stream: republish(func(m []relay.Message) []relay.Message {
			return append(m, m[20])
		}), want: violations{Duplicated: 1}},
		"a message twice, that was published alone": {sql: `UPDATE outlog_publications SET first_position = 21, first_stream_seq = 21 WHERE last_position = 21`,
			stream: republish(func(m []relay.Message) []relay.Message {
				return append(m, m[20])
			}), want: violations{Duplicated: 1}},
		"a message is missing": {stream: republish(func(m []relay.Message) []relay.Message {
			return slices.Delete(m, 5, 6)
		}), want: violations{Lost: 1}},
		"messages in the wrong order": {stream: republish(func(m []relay.Message) []relay.Message {
			m[0], m[1] = m[1], m[0] // both of the first order
			return m
		}), want: violations{OutOfOrder: 1}},
		"no stream": {stream: func(t *testing.T, n *node.Node) {
			require.NoError(t, n.Broker().Publisher().Recreate(t.Context(), 1))
		}, want: violations{Lost: 21}},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, os.CopyFS(dir, os.DirFS(whole)))
			if c.sql != "" {
				tamper(t, dir, c.sql)
			}
			if c.stream != nil {
				require.NoError(t, serviceclient.WithTemporaryNode(t.Context(), node.Options{Dir: dir}, func(n *node.Node) error { c.stream(t, n); return nil }))
			}
			if c.list == nil {
				c.list = list
			}
			v, err := audit(t.Context(), node.Options{Dir: dir}, c.list, c.gone)
			require.NoError(t, err)
			require.Equal(t, c.want, v.violations)
			require.Equal(t, c.checks, allOK(v.checks), "%+v", v.checks)
			require.Equal(t, name == "nothing", v.passed())
		})
	}
}

// tamper changes a database directly.
func tamper(t *testing.T, dir string, statement string) {
	t.Helper()
	db, err := sql.Open("sqlite", node.DatabasePath(dir))
	require.NoError(t, err)
	r, err := db.Exec(statement)
	require.NoError(t, err)
	n, err := r.RowsAffected()
	require.NoError(t, err)
	require.Positive(t, n, "it changed nothing")
	require.NoError(t, db.Close())
}

// republish recreates the stream from its changed messages.
func republish(change func([]relay.Message) []relay.Message) func(*testing.T, *node.Node) {
	return func(t *testing.T, n *node.Node) {
		var all []relay.Message
		require.NoError(t, n.Broker().Scan(t.Context(), func(_ uint64, m relay.Message) error {
			m.Record.Payload = []byte("{}")
			all = append(all, m)
			return nil
		}))
		require.Len(t, all, 21)
		p := n.Broker().Publisher()
		require.NoError(t, p.Recreate(t.Context(), 1))
		all = change(all)
		stored, err := p.Append(t.Context(), 0, all)
		require.NoError(t, err)
		require.Equal(t, len(all), stored)
	}
}
