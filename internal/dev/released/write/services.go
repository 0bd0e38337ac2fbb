package main

import (
	"context"
	"errors"
	"path/filepath"
	"time"

	"outlog/consumer"
	"outlog/internal/dev/released"
	"outlog/node"
)

// leaveSubscriber runs a source in dir, and its subscriber in a folder below it. The process dies while the
// subscriber sends a mail. A timer is still pending at the source.
func leaveSubscriber(ctx context.Context, dir string) error {
	sourceApp := released.App{Options: node.Options{Dir: dir, StreamMaxAge: forever, NATS: released.SourceNATS()}}
	return liveWith(ctx, sourceApp, func(source *node.Node) error {
		_, timerErr := released.Append(ctx, source, "pending", time.Now().Add(365*24*time.Hour), released.Fact{N: 1})
		_, promptErr := released.Append(ctx, source, "0", time.Time{}, released.Fact{N: 1}, released.Fact{N: 2})
		if err := errors.Join(timerErr, promptErr, source.Broker().WaitUp(ctx)); err != nil {
			return err
		}

		opts := node.Options{Dir: filepath.Join(dir, "subscriber"), StreamMaxAge: forever, Subscribe: released.SubscriptionTo(source)}
		return liveWith(ctx, released.App{Options: opts, Handle: dieOf(released.Mail)}, func(subscriber *node.Node) error {
			if err := reaches(ctx, subscriber.Store(), `SELECT count(*) = 4 FROM effects`); err != nil {
				return err
			}
			if _, err := released.Append(ctx, source, "0", time.Time{}, released.Fact{N: 3, Want: "kill"}, released.Fact{N: 4}); err != nil {
				return err
			}
			<-ctx.Done()
			return ctx.Err()
		})
	})
}

// leaveFollowUps leaves an order and its invoice as dead letters, whose handlers have both appended.
func leaveFollowUps(ctx context.Context, dir string) error {
	return live(ctx, dir, nil, func(n *node.Node) error {
		if err := n.Handle(released.Billing(n, consumer.Permanent(errors.New("no mail address")))); err != nil {
			return err
		}
		if _, err := released.Append(ctx, n, "0", time.Time{}, released.Fact{N: 1}); err != nil {
			return err
		}
		return reaches(ctx, n.Store(), `SELECT count(*) = 2 FROM outlog_parked WHERE state = 'dead'`)
	})
}
