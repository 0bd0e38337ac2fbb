package store

import (
	"context"
	"fmt"
	"time"
)

// maxWaitForOwnHandler is how long a write with a handler's context waits for the end of that handler. A handler
// that has started the write without waiting for it has returned by then.
const maxWaitForOwnHandler = time.Second

var errWaitsForOwnHandler = fmt.Errorf(
	"%w, or context.WithoutCancel without a timeout if the handler does not wait for this write", ErrNested)

// handlerContext is the context of a handler that runs inside a callback. It ends with that handler.
type handlerContext struct {
	context.Context
	tx *Tx
}

type handlerContextKey struct{}

func (c *handlerContext) Value(key any) any {
	if key == (handlerContextKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// HandlerContext returns the context for a handler that runs in tx. Call cancel when the handler returns. Until then,
// a query with that context runs in tx, and a write without tx returns ErrNested after a second.
func (*Engine) HandlerContext(ctx context.Context, tx *Tx) (_ context.Context, cancel context.CancelFunc) {
	ctx, cancel = context.WithCancel(ctx)
	return &handlerContext{ctx, tx}, cancel
}

// handlerOf returns the handler's context from which ctx derives, or nil. isDetached is true if ctx is meant to
// outlive that handler, because it comes from context.WithoutCancel.
func handlerOf(ctx context.Context) (handler *handlerContext, isDetached bool) {
	handler, _ = ctx.Value(handlerContextKey{}).(*handlerContext)
	return handler, handler != nil && ctx.Done() == nil
}

// isRunningIn reports whether the handler runs in tx, and has not returned. c may be nil.
func (c *handlerContext) isRunningIn(tx *Tx) bool {
	return c != nil && c.tx == tx && c.Err() == nil
}

// checkNotOwnHandler returns ErrNested if a write has the context of the handler that it is waiting for.
func (w *writer) checkNotOwnHandler(ctx context.Context) error {
	handler, isDetached := handlerOf(ctx)
	if !isDetached && handler.isRunningIn(w.runningTx.Load()) {
		return errWaitsForOwnHandler
	}
	return nil
}
