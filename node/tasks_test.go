package node_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/node"
	"outlog/outbox"
)

// runWithTask runs a node with one task for a minute.
func runWithTask(t *testing.T, task func(context.Context) error) error {
	n, err := node.Open(t.Context(), node.Options{Dir: t.TempDir(), NoBroker: true, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	n.Go(task)

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	err = n.Run(ctx)
	n.Go(func(context.Context) error { panic("a task has begun after the stop") })
	require.NoError(t, n.Close())
	return err
}

func TestResultOfATaskAtAStop(t *testing.T) {
	notSaved := errors.New("the last readings were not saved")
	for _, test := range []struct {
		name     string
		returned error
		isClean  bool
	}{
		{"nil", nil, true},
		{"its context's error", fmt.Errorf("read: %w", context.Canceled), true},
		{"a closed server", errors.Join(http.ErrServerClosed, context.Canceled), true},
		{"a failure", notSaved, false},
		{"a failure next to its context's error", fmt.Errorf("stop: %w", errors.Join(context.Canceled, notSaved)), false},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				err := runWithTask(t, func(ctx context.Context) error {
					<-ctx.Done()
					return test.returned
				})

				if test.isClean {
					require.NoError(t, err)
				} else {
					require.ErrorIs(t, err, notSaved)
				}
			})
		})
	}
}

func TestTaskThatIsCancelledByItselfStopsTheNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		require.ErrorIs(t, runWithTask(t, func(context.Context) error { return context.Canceled }), context.Canceled)
	})
}

func readForAnHour(context.Context) error {
	time.Sleep(time.Hour)
	return nil
}

func TestStuckTaskIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		require.ErrorContains(t, runWithTask(t, readForAnHour), "readForAnHour: it has not returned 5s after")
		time.Sleep(time.Hour)
	})
}

func TestLoopsOfATaskEndAfterItsContext(t *testing.T) {
	loops := map[string]func(context.Context, *node.Node) error{
		"Changes": func(ctx context.Context, n *node.Node) error {
			for range n.Changes(ctx) {
				continue
			}
			return fmt.Errorf("watch: %w", ctx.Err())
		},
		"Follow during the stop": func(ctx context.Context, n *node.Node) (err error) {
			<-n.Engine().Stopping().Done()
			for _, err = range n.Follow(ctx, "", outbox.Filter{}) {
				continue
			}
			return err
		},
	}

	for name, loop := range loops {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, err := node.Open(t.Context(), node.Options{Dir: t.TempDir(), NoBroker: true, Logger: slog.New(slog.DiscardHandler)})
				require.NoError(t, err)
				n.Go(func(ctx context.Context) error { return loop(ctx, n) })

				// The tasks are cancelled only after the server's last request.
				n.Engine().Serve(func(ctx context.Context) error {
					<-ctx.Done()
					time.Sleep(time.Second)
					return nil
				})
				result := make(chan error, 1)
				go func() { result <- n.Run(t.Context()) }()
				time.Sleep(time.Minute)

				require.NoError(t, n.Close())
				require.NoError(t, <-result)
			})
		})
	}
}
