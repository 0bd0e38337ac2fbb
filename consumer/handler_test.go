package consumer_test

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

// TestSlowHandlerIsLogged: a handler that keeps all writers waiting is named in
// the log with the time it took.
func TestSlowHandlerIsLogged(t *testing.T) {
	f := newFixture(t)
	f.appendPlaced("a")
	var out testkit.Lines
	opts := applyOptions("c", recordThen("c", func(placedEvent) error {
		<-time.After(60 * time.Millisecond) // longer than the 50 ms of slowApplyTime
		return nil
	}))
	opts.Logger = slog.New(slog.NewTextHandler(&out, nil))

	c, stop := f.run(unavailableSource{}, opts)
	require.NoError(t, f.waitApplied(c, 1))
	stop()

	require.Contains(t, out.String(), `msg="slow handler blocked all writers" consumer=c type=Placed`)
}

// TestHandlerContextEndsWithIt: work that a handler leaves running sees its context end.
func TestHandlerContextEndsWithIt(t *testing.T) {
	f := newFixture(t)
	last := f.appendPlaced("a")
	var handlerCtx context.Context
	c, stop := f.run(unavailableSource{}, applyOptions("c", func(ctx context.Context, tx *store.Tx, e placedEvent) error {
		handlerCtx = ctx
		return recordEffect(ctx, tx, "c", e)
	}))

	require.NoError(t, f.waitApplied(c, last))
	stop()

	require.ErrorIs(t, handlerCtx.Err(), context.Canceled)
	require.ErrorIs(t, f.db.Update(handlerCtx, func(*store.Tx) error { return nil }), context.Canceled)
}
