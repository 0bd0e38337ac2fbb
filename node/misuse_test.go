package node_test

import (
	"context"
	"database/sql"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// TestMisuse: each misuse is an error that says what to do instead, at once, and nothing of it
// is stored. In a bubble a call that hangs ends the test.
func TestMisuse(t *testing.T) {
	event := outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Placed", Data: placed{}}
	forgotten := recorder("a", "Placed")
	forgotten.Start = consumer.Start{}
	otherDir := t.TempDir()
	for name, c := range map[string]struct {
		do   func(t *testing.T, n *node.Node) error
		want error
		hint string
	}{
		"append in another node's Update": {func(t *testing.T, n *node.Node) error {
			other, err := node.Open(t.Context(), node.Options{Dir: t.TempDir()})
			require.NoError(t, err)
			defer other.Close()
			return other.Update(t.Context(), func(tx *store.Tx) error {
				_, err := n.Append(t.Context(), tx, event)
				return err
			})
		}, outbox.ErrTx, "another store"},
		"append in a transaction on another log": {func(t *testing.T, n *node.Node) error {
			other, err := node.Open(t.Context(), node.Options{Dir: otherDir})
			require.NoError(t, err)
			defer other.Close()
			return inTx(t, node.DatabasePath(otherDir), n, event)
		}, outbox.ErrTx, "on the database of log"},
		"append in a transaction on another database": {func(t *testing.T, n *node.Node) error {
			return inTx(t, filepath.Join(t.TempDir(), "shop.db"), n, event)
		}, outbox.ErrTx, "it has no log"},
		"append without a transaction": {func(t *testing.T, n *node.Node) error {
			_, err := n.Append(t.Context(), n.Store().Reader(), event)
			return err
		}, outbox.ErrTx, "begin a transaction"},
		"append with nil": {func(t *testing.T, n *node.Node) error {
			_, err := n.Append(t.Context(), nil, event)
			return err
		}, outbox.ErrTx, "it is nil"},
		"append nothing": {func(t *testing.T, n *node.Node) error {
			return appendIn(t, n, outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Placed", ContentType: "text/plain"})
		}, outbox.ErrInvalidEvent, "Data: struct{}{}"},
		"commit inside Update": {func(t *testing.T, n *node.Node) error {
			return n.Update(t.Context(), func(tx *store.Tx) error {
				_, err := tx.ExecContext(t.Context(), "COMMIT")
				return err
			})
		}, store.ErrControl, "return nil to commit"},
		"Update inside Update": {func(t *testing.T, n *node.Node) error {
			return n.Update(t.Context(), func(*store.Tx) error { return appendIn(t, n, event) })
		}, store.ErrNested, "use the Tx passed to"},
		"one name twice": {func(t *testing.T, n *node.Node) error {
			require.NoError(t, n.Handle(recorder("a", "Placed")))
			return n.Handle(recorder("a", "Cancelled"))
		}, node.ErrInvalidOption, "one Handle for each"},
		"one type twice": {func(t *testing.T, n *node.Node) error { return n.Handle(recorder("a", "Placed", "Placed")) },
			consumer.ErrInvalidOption, "one per type"},
		"no handler": {func(t *testing.T, n *node.Node) error {
			o := recorder("a")
			o.Routes = []consumer.Route{consumer.Do[placed]("Placed", nil)}
			return n.Handle(o)
		}, consumer.ErrInvalidOption, "with a handler"},
		"no start": {func(t *testing.T, n *node.Node) error { return n.Handle(forgotten) },
			consumer.ErrInvalidOption, "consumer.Beginning, consumer.Oldest, consumer.Now or consumer.At"},
		"wait without Run": {func(t *testing.T, n *node.Node) error {
			require.NoError(t, n.Handle(recorder("a", "Placed")))
			return n.WaitApplied(testkit.Limited(t), "a", 1)
		}, node.ErrNotRunning, "call Run first"},
		"Update after Close": {func(t *testing.T, n *node.Node) error {
			require.NoError(t, n.Close())
			return appendIn(t, n, event)
		}, node.ErrClosed, "closed"},
		"Handle after Close": {func(t *testing.T, n *node.Node) error {
			require.NoError(t, n.Close())
			return n.Handle(recorder("a", "Placed"))
		}, node.ErrClosed, "closed"},
		"Run after Close": {func(t *testing.T, n *node.Node) error {
			require.NoError(t, n.Close())
			return n.Run(t.Context())
		}, node.ErrClosed, "closed"},
		"two nodes on a database": {func(t *testing.T, n *node.Node) error {
			_, err := node.Open(t.Context(), node.Options{DB: n.Store().Path()})
			return err
		}, node.ErrOwned, "stop it, or use another directory; Options.Standby waits until it exits"},
		"Run twice": {func(t *testing.T, n *node.Node) error {
			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			require.NoError(t, n.Run(ctx))
			return n.Run(t.Context())
		}, node.ErrRunning, "a node can run only once"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, err := node.Open(t.Context(), node.Options{Dir: t.TempDir()})
				require.NoError(t, err)
				defer n.Close()
				var events int64
				err = c.do(t, n)
				require.ErrorIs(t, err, c.want)
				require.ErrorContains(t, err, c.hint)
				if n.Store().Reader().QueryRowContext(t.Context(), `SELECT count(*) FROM outbox`).Scan(&events) == nil {
					require.Zero(t, events)
				}
			})
		})
	}
}

func appendIn(t *testing.T, n *node.Node, e outbox.Event) error {
	return n.Update(t.Context(), func(tx *store.Tx) error {
		_, err := n.Append(t.Context(), tx, e)
		return err
	})
}

// inTx appends in a transaction of database/sql on a file.
func inTx(t *testing.T, path string, n *node.Node, e outbox.Event) error {
	db, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	defer db.Close()
	tx, err := db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	defer tx.Rollback()
	_, err = n.Append(t.Context(), tx, e)
	return err
}

// TestHandlerThatCallsUpdate: it gets an error, and its event is parked with
// it; in the application's own transaction on the node's file Append works.
func TestHandlerThatCallsUpdate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var n *node.Node
		o := recorder("a")
		o.MaxAttempts = 1
		o.Routes = []consumer.Route{consumer.Apply("Placed", func(ctx context.Context, _ *store.Tx, e consumer.Event[placed]) error {
			return n.Update(ctx, func(*store.Tx) error { return nil })
		})}
		n, _ = start(t, node.Options{}, o)
		require.NoError(t, inTxCommitted(t, n))
		require.NoError(t, n.Drain(t.Context()))
		var state, reason string
		require.NoError(t, n.Store().Reader().QueryRowContext(t.Context(), `SELECT state, last_error FROM outlog_parked`).Scan(&state, &reason))
		require.Equal(t, "dead", state)
		require.Contains(t, reason, store.ErrNested.Error())
	})
}

func inTxCommitted(t *testing.T, n *node.Node) error {
	db, err := sql.Open("sqlite", n.Store().Path()+"?_txlock=immediate&_pragma=busy_timeout(5000)")
	require.NoError(t, err)
	defer db.Close()
	tx, err := db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	if _, err := n.Append(t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Placed", Data: placed{}}); err != nil {
		return err
	}
	return tx.Commit()
}
