package manage_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/manage"
	"outlog/node"
	"outlog/outlogtest"
	"outlog/store"
)

var toBeginning = consumer.ResetRequest{To: "beginning"}

// projection returns the consumer "lines", which copies each event into a table.
func projection() consumer.Options {
	insert := func(ctx context.Context, tx *store.Tx, e consumer.Event[int]) error {
		_, err := tx.ExecContext(ctx, `INSERT INTO lines VALUES (?, 0)`, e.Position)
		return err
	}
	markCleared := func(ctx context.Context, tx *store.Tx, after int64) error {
		_, err := tx.ExecContext(ctx, `UPDATE lines SET cleared = 1 WHERE position > ?`, after)
		return err
	}
	return consumer.Options{Name: "lines", Start: consumer.Beginning, Routes: []consumer.Route{placed.Apply(insert)}, Clear: markCleared}
}

// nodeWithTwoLines returns a node whose consumer has applied two events.
func nodeWithTwoLines(t *testing.T, nodeOptions node.Options, lines consumer.Options) *outlogtest.Node {
	nodeOptions.NoBroker = true
	n := outlogtest.New(t, outlogtest.With(nodeOptions),
		outlogtest.Schema(`CREATE TABLE lines (position INTEGER, cleared INTEGER)`), outlogtest.Handle(lines))
	n.MustAppend(placed.Event("1", 1), placed.Event("2", 2))
	n.Drain(t.Context())
	return n
}

func requireLines(t *testing.T, n *outlogtest.Node, wantAll, wantCleared int) {
	t.Helper()
	var all, cleared int
	require.NoError(t, n.Store().Reader().QueryRowContext(t.Context(), `SELECT count(*), sum(cleared) FROM lines`).Scan(&all, &cleared))
	require.Equal(t, wantAll, all)
	require.Equal(t, wantCleared, cleared)
}

func TestResetClearsAndReplays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := nodeWithTwoLines(t, node.Options{}, projection())

		require.NoError(t, manage.Reset(manage.WithUser(t.Context(), "ann"), n.Node, "lines", toBeginning))
		n.Drain(t.Context())

		requireLines(t, n, 4, 2)
		require.Equal(t, []string{"reset by ann (program)"}, actionsInHistory(t, n))
	})
}

func TestRefusedResetMatchesItsCause(t *testing.T) {
	errClear := errors.New("the table is in use")
	cases := []struct {
		name      string
		change    func(*consumer.Options)
		retention time.Duration
		to        string
		want      error
	}{
		{name: "no Clear", change: func(o *consumer.Options) { o.Clear = nil }, to: "beginning", want: consumer.ErrNoClear},
		{name: "pruned events", change: func(*consumer.Options) {}, retention: time.Minute, to: "1", want: consumer.ErrPruned},
		{
			name:   "Clear fails",
			change: func(o *consumer.Options) { o.Clear = func(context.Context, *store.Tx, int64) error { return errClear } },
			to:     "beginning",
			want:   errClear,
		},
	}

	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				lines := projection()
				c.change(&lines)
				n := nodeWithTwoLines(t, node.Options{Retention: c.retention}, lines)
				time.Sleep(5 * c.retention)

				err := manage.Reset(t.Context(), n.Node, "lines", consumer.ResetRequest{To: c.to})

				requireLibraryError(t, err, c.want)
				require.ErrorAs(t, err, new(*consumer.RefusedError))
				requireLines(t, n, 2, 0)
			})
		})
	}
}

func TestResetOfAConsumerThatAppendsNeedsForce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		added := event.Define[int]("line", "Added")
		n := outlogtest.New(t, noBroker, outlogtest.Setup(func(n *node.Node) error {
			route := placed.Apply(func(ctx context.Context, tx *store.Tx, e consumer.Event[int]) error {
				_, err := n.Append(ctx, tx, added.Event("1", e.Data))
				return err
			})
			keepAll := func(context.Context, *store.Tx, int64) error { return nil }
			return n.Handle(consumer.Options{Name: "lines", Start: consumer.Beginning, Routes: []consumer.Route{route}, Clear: keepAll})
		}))
		n.MustAppend(placed.Event("1", 1))
		n.Drain(t.Context())

		err := manage.Reset(t.Context(), n.Node, "lines", toBeginning)

		requireLibraryError(t, err, consumer.ErrAppends)
		require.ErrorContains(t, err, "ResetRequest.Force")
		require.NoError(t, manage.Reset(t.Context(), n.Node, "lines", consumer.ResetRequest{To: "beginning", Force: true}))
	})
}

func TestResetIsWithdrawnWhenItsContextEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lines := projection()
		lines.Routes = []consumer.Route{placed.Do(func(context.Context, consumer.Event[int]) error {
			time.Sleep(20 * time.Second)
			return nil
		})}
		lines.Clear = func(context.Context, *store.Tx, int64) error {
			t.Error("the withdrawn reset has run")
			return nil
		}
		n := nodeWithTwoLines(t, node.Options{}, lines)
		n.MustAppend(placed.Event("3", 3))
		time.Sleep(time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()

		err := manage.Reset(ctx, n.Node, "lines", toBeginning)
		time.Sleep(time.Minute)
		n.Reopen(t.Context())
		n.Drain(t.Context())

		requireLibraryError(t, err, context.DeadlineExceeded)
		require.Empty(t, actionsInHistory(t, n))
	})
}

func TestResetNeedsItsConsumerToRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		opts := node.Options{Dir: t.TempDir(), NoBroker: true}
		open := func() *node.Node {
			n, err := node.Open(ctx, opts)
			require.NoError(t, err)
			require.NoError(t, n.Handle(projection()))
			return n
		}

		n := open()
		requireLibraryError(t, manage.Reset(ctx, n, "lines", toBeginning), consumer.ErrUnknown, "it has never run")
		require.NoError(t, n.Start(ctx))
		require.NoError(t, n.StopConsumer(ctx, "lines"))
		requireLibraryError(t, manage.Reset(ctx, n, "lines", toBeginning), consumer.ErrUnknown, "it is stopped")
		require.NoError(t, n.Close())

		n = open()
		defer n.Close()
		requireLibraryError(t, manage.Reset(ctx, n, "lines", toBeginning), node.ErrNotRunning)
	})
}
