package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"outlog/consumer"
	"outlog/internal/base/platform"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// This file has the operations of consumers.

func measureOrderNextToReminders(ctx context.Context, w *workbench, n int) (cost, baseline float64, err error) {
	return compareCosts(func(isBaseline bool) (float64, error) {
		if isBaseline {
			n = 0
		}
		return w.orderNextToMails(ctx, n, reminderEvent, doNothing)
	})
}

func measureOrderDuringOutage(ctx context.Context, w *workbench, n int) (cost, baseline float64, err error) {
	isDown := func(context.Context, consumer.Event[paddedSeq]) error {
		return consumer.Outage(errors.New("the mail server is down"))
	}
	return compareCosts(func(isBaseline bool) (float64, error) {
		if isBaseline {
			n = 1
		}
		return w.orderNextToMails(ctx, n, mailEvent, isDown)
	})
}

// orderNextToMails returns the cost of an order for a consumer whose Do route has n mails.
func (w *workbench) orderNextToMails(
	ctx context.Context, n int, newMail func(string, int) outbox.Event, send func(context.Context, consumer.Event[paddedSeq]) error,
) (float64, error) {
	nd, err := w.start(ctx, node.Options{}, n, newMail)
	if err != nil {
		return 0, err
	}
	if err := addConsumer(nd, "shop", orderType.Apply(applyNothing), mailType.Do(send)); err != nil {
		return 0, err
	}
	order := func() error { return orderAndWait(ctx, nd, "shop") }
	if err := order(); err != nil { // The consumer parks the mails first.
		return 0, err
	}

	cost, err := w.perCall(order)
	return cost, errors.Join(err, w.close())
}

func measureDrain(ctx context.Context, w *workbench, n int) (cost, baseline float64, err error) {
	nd, err := w.start(ctx, node.Options{}, n, reminderEvent)
	if err != nil {
		return 0, 0, err
	}
	if err := catchUp(ctx, nd, "shop", orderType.Apply(applyNothing), mailType.Apply(applyNothing)); err != nil {
		return 0, 0, err
	}

	return compareCosts(func(isBaseline bool) (float64, error) {
		if isBaseline {
			return w.perCall(func() error { return orderAndWait(ctx, nd, "shop") })
		}
		return w.perCall(func() error {
			if _, err := appendOrder(ctx, nd); err != nil {
				return err
			}
			return nd.Drain(ctx)
		})
	})
}

func measureFailingBacklog(ctx context.Context, w *workbench, n int) (cost, baseline float64, err error) {
	nd, err := w.start(ctx, node.Options{}, n, orderEvent)
	if err != nil {
		return 0, 0, err
	}

	return compareCosts(func(isBaseline bool) (float64, error) {
		route := orderType.Apply(func(_ context.Context, _ *store.Tx, e consumer.Event[paddedSeq]) error {
			if !isBaseline && e.Data.Seq%10 == 0 {
				return consumer.Permanent(errPoison)
			}
			return nil
		})
		return processorTimePer(n, func() error { return catchUp(ctx, nd, fmt.Sprint("shop-", isBaseline), route) })
	})
}

func measureFiringReminders(ctx context.Context, w *workbench, n int) (cost, baseline float64, err error) {
	var clockAhead atomic.Int64
	now := func() time.Time { return time.Now().Add(time.Duration(clockAhead.Load())) }
	nd, err := w.start(ctx, node.Options{Now: now}, n, reminderEvent)
	if err != nil {
		return 0, 0, err
	}
	if err := catchUp(ctx, nd, "early", mailType.Do(doNothing)); err != nil {
		return 0, 0, err
	}

	clockAhead.Store(int64(2 * time.Hour))
	if cost, err = processorTimePer(n, func() error { return nd.Drain(ctx) }); err != nil {
		return 0, 0, err
	}
	baseline, err = processorTimePer(n, func() error { return catchUp(ctx, nd, "late", mailType.Do(doNothing)) })
	return cost, baseline, err
}

func measureRareConsumer(ctx context.Context, w *workbench, n int) (cost, baseline float64, err error) {
	nd, err := w.start(ctx, node.Options{}, n, mostlyOrders)
	if err != nil {
		return 0, 0, err
	}

	cost, err = processorTimePer(n, func() error { return catchUp(ctx, nd, "mail", mailType.Apply(applyNothing)) })
	if err != nil {
		return 0, 0, err
	}
	baseline, err = processorTimePer(n, func() error { return scanPayloads(ctx, nd, selectMails) })
	return cost, baseline, err
}

func measureIdleConsumers(ctx context.Context, w *workbench, n int) (cost, baseline float64, err error) {
	const consumers, pause = 30, 10 * time.Millisecond

	nd, err := w.start(ctx, node.Options{}, n, orderEvent)
	if err != nil {
		return 0, 0, err
	}
	writtenPerOrder := func() (float64, error) {
		before, _ := platform.FootprintOf(os.Getpid())
		err := w.repeat(func() error {
			_, err := appendOrder(ctx, nd)
			time.Sleep(pause)
			return err
		})
		after, _ := platform.FootprintOf(os.Getpid())
		return float64(after.Written-before.Written) / 1000 / float64(w.repeats), err
	}
	if baseline, err = writtenPerOrder(); err != nil {
		return 0, 0, err
	}

	for i := range consumers {
		opts := consumer.Options{Name: fmt.Sprint("mail", i), Start: consumer.Now, Routes: []consumer.Route{mailType.Apply(applyNothing)}}
		if err := nd.Handle(opts); err != nil {
			return 0, 0, err
		}
	}
	if err := nd.Drain(ctx); err != nil {
		return 0, 0, err
	}
	cost, err = writtenPerOrder()
	return cost, baseline, err
}

func measureWaitForDo(ctx context.Context, w *workbench, n int) (cost, baseline float64, err error) {
	return compareCosts(func(isBaseline bool) (float64, error) {
		route := orderType.Do(doNothing)
		if isBaseline {
			route = orderType.Apply(applyNothing)
		}
		nd, err := w.start(ctx, node.Options{}, n, mailEvent)
		if err != nil {
			return 0, err
		}
		if err := catchUp(ctx, nd, "shop", route); err != nil {
			return 0, err
		}

		start := time.Now()
		err = w.repeat(func() error { return orderAndWait(ctx, nd, "shop") })
		return float64(time.Since(start).Microseconds()) / float64(w.repeats), errors.Join(err, w.close())
	})
}
