package consumer_test

import (
	"context"
	"log"
	"time"

	"outlog/consumer"
)

func timed[T any](next func(context.Context, consumer.Event[T]) error) func(context.Context, consumer.Event[T]) error {
	return func(ctx context.Context, e consumer.Event[T]) error {
		defer func(start time.Time) { log.Print(e.Type, " took ", time.Since(start)) }(time.Now())
		return next(ctx, e)
	}
}

// An ordinary function wraps a handler.
func ExampleDo_middleware() {
	send := func(_ context.Context, e consumer.Event[string]) error {
		log.Print("Dear ", e.Data)
		return nil
	}
	route := consumer.Do("SignedUp", timed(send))
	log.Print(route.Type())
}
