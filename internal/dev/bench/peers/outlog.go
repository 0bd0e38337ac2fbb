package main

import (
	"context"
	"sync"

	"outlog/consumer"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

type outlogSystem struct {
	node *node.Node
	stop context.CancelFunc
	wg   sync.WaitGroup
}

func openOutlog(ctx context.Context, dir, synchronous string) (system, error) {
	n, err := node.Open(ctx, node.Options{Dir: dir, Synchronous: synchronous})
	if err != nil {
		return nil, err
	}
	err = n.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, tables)
		return err
	})
	return &outlogSystem{node: n, stop: func() {}}, err
}

func event(o order) outbox.Event {
	return outbox.Event{AggregateType: "order", AggregateID: o.OrderID, Version: 1, Type: "OrderPlaced", Data: o}
}

func (s *outlogSystem) Place(ctx context.Context, o order) error {
	return s.node.Update(ctx, func(tx *store.Tx) error {
		if err := o.insert(ctx, tx); err != nil {
			return err
		}
		_, err := s.node.Append(ctx, tx, event(o))
		return err
	})
}

func (s *outlogSystem) Fill(ctx context.Context, orders []order) error {
	events := make([]outbox.Event, len(orders))
	for i, o := range orders {
		events[i] = event(o)
	}
	return s.node.Update(ctx, func(tx *store.Tx) error {
		_, err := s.node.Append(ctx, tx, events...)
		return err
	})
}

func (s *outlogSystem) Work(ctx context.Context, done func(int)) error {
	var batch []int
	err := s.node.Handle(consumer.Options{Name: "notify", Start: consumer.Beginning,
		Routes: []consumer.Route{consumer.Apply("OrderPlaced", func(ctx context.Context, tx *store.Tx, e consumer.Event[order]) error {
			batch = append(batch, e.Data.Seq)
			return e.Data.notify(ctx, tx)
		})},
		Failpoint: func(point string) error { // the effects of a batch are there when it has committed
			if point == "consumer.after-commit" {
				for _, seq := range batch {
					done(seq)
				}
				batch = batch[:0]
			}
			return nil
		}})
	if err != nil {
		return err
	}
	ctx, s.stop = context.WithCancel(ctx)
	s.wg.Go(func() { _ = s.node.Run(ctx) })
	return nil
}

func (s *outlogSystem) Close() error {
	s.stop()
	s.wg.Wait()
	return s.node.Close()
}
