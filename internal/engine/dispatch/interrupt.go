package dispatch

import (
	"context"
	"errors"
)

// The context of a Sender's call does not end when its job is cancelled, because only the receiver's answer says
// whether the event has had its effect. A Sender that can stop its receiver asks for the interrupt.

// ErrCancelled is the cause of a context that a cancellation has ended.
var ErrCancelled = errors.New("the job was cancelled")

type (
	interruptKey     struct{}
	uninterruptedKey struct{}
)

// Interrupt returns a context that ends when the only event of a Sender's call is cancelled.
func Interrupt(ctx context.Context) context.Context {
	if interrupt, ok := ctx.Value(interruptKey{}).(context.Context); ok {
		return interrupt
	}
	return context.Background()
}

// Interruptible returns a context that ends with ctx, or with the cause ErrCancelled when Interrupt ends.
func Interruptible(ctx context.Context) (_ context.Context, release func()) {
	interruptible, cancel := context.WithCancelCause(context.WithValue(ctx, uninterruptedKey{}, ctx))
	unregister := context.AfterFunc(Interrupt(ctx), func() { cancel(ErrCancelled) })

	return interruptible, func() {
		unregister()
		cancel(nil)
	}
}

// Uninterruptible returns a context for a request that must run to its answer. It ends with ctx, except for a
// cancellation or a deadline. The caller must enforce the deadline.
func Uninterruptible(ctx context.Context) (_ context.Context, release func()) {
	uninterruptible, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	endWith := func(parent context.Context) (unregister func() bool) {
		return context.AfterFunc(parent, func() {
			if cause := context.Cause(parent); cause != ErrCancelled && parent.Err() != context.DeadlineExceeded {
				cancel(cause)
			}
		})
	}

	// After a cancellation, only the context from before Interruptible can tell of a shutdown.
	uninterrupted, ok := ctx.Value(uninterruptedKey{}).(context.Context)
	if !ok {
		uninterrupted = context.Background()
	}
	unregisterOwn, unregisterUninterrupted := endWith(ctx), endWith(uninterrupted)

	return uninterruptible, func() {
		unregisterOwn()
		unregisterUninterrupted()
		cancel(nil)
	}
}
