package bench

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"strconv"
	"strings"
	"time"

	"outlog/consumer"
	"outlog/event"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// operationTimeout ends a measurement. Drain does not wait for the reminders that are due after it.
const operationTimeout = 10 * time.Minute

// operation is one row of the scenario operations, which times the less common paths at two sizes.
type operation struct {
	name     string
	unit     string
	baseline string // what the cost is compared with

	// measure returns the cost on a log of n events, and that of the baseline.
	measure func(ctx context.Context, w *workbench, n int) (cost, baseline float64, err error)
}

var operations = []operation{
	{"an order next to reminders for a Do route", "µs", "none waiting", measureOrderNextToReminders},
	{"an order during the Do route's outage", "µs", "one waiting", measureOrderDuringOutage},
	{"an order with Drain next to reminders", "µs", "WaitApplied", measureDrain},
	{"an Apply backlog whose every tenth event fails", "µs", "no failures", measureFailingBacklog},
	{"a reminder that fires into Do", "µs", "a backlog", measureFiringReminders},
	{"a reader of a rare type", "µs", "WHERE", measureRareReader},
	{"a new consumer of a rare type", "µs", "WHERE", measureRareConsumer},
	{"written for an append next to 30 consumers", "KB", "no consumers", measureIdleConsumers},
	{"WaitApplied for a Do route, by the clock", "µs", "Apply", measureWaitForDo},
	{"prune", "µs", "DELETE", measurePrune},
	{"resend", "µs", "a copy of the rows", measureResend},
	{"an event of 18 KB in a Parquet archive", "KB", "NDJSON", measureParquet},
	{"/metrics with a backlog", "µs", "no backlog", measureMetrics},
	{"the delivered list of a consumer of a rare type", "µs", "WHERE", measureDeliveredList},
	{"Node.Follow", "µs", "SELECT", measureFollow},
	{"a commit with 100 loops of Node.Changes", "µs", "no loops", measureChanges},
	{"Webhook.Post", "µs", "http.Client", measurePost},
}

// benchOperations reports each operation's cost and its ratio to a baseline for each size, and how the cost
// grows from the first size to the last.
func (b *Bench) benchOperations(ctx context.Context) error {
	for _, op := range operations {
		results := dimension{counts: b.size.operationEvents}
		for _, n := range results.counts {
			var cost, baseline float64
			_, err := b.runOnce(ctx, variant{name: op.name, run: func(ctx context.Context, dir string) (s sample, err error) {
				ctx, cancel := context.WithTimeout(ctx, operationTimeout)
				defer cancel()

				w := &workbench{dir: dir, repeats: b.size.operationRepeats}
				cost, baseline, err = op.measure(ctx, w, n)
				return s, errors.Join(err, w.close())
			}})
			if err != nil {
				return fmt.Errorf("%s, with %d: %w", op.name, n, err)
			}
			if baseline > 0 { // Not every system counts written bytes.
				results.figures = append(results.figures, []Figure{singleFigure(op.name, op.unit, cost)})
				b.addFigures("operations", singleFigure(fmt.Sprintf("%s, with %d / %s", op.name, n, op.baseline), ratioUnit, cost/baseline))
			}
		}

		if len(results.figures) == len(results.counts) {
			b.addFigures("operations", results.compare()...)
		}
	}
	return nil
}

// The scenario's events are orders and mails. Each has its sequence number, padded to about 200 bytes.
var (
	orderType = event.Define[paddedSeq]("order", "OrderPlaced")
	mailType  = event.Define[paddedSeq]("mail", "MailDue")
)

type paddedSeq struct {
	Seq     int    `json:"seq"`
	Padding string `json:"padding"`
}

func payloadOf(seq int) paddedSeq {
	return paddedSeq{Seq: seq, Padding: strings.Repeat(strconv.Itoa(1e8+seq*7919%1e8), 20)}
}

func orderEvent(id string, seq int) outbox.Event { return orderType.Event(id, payloadOf(seq)) }

func mailEvent(id string, seq int) outbox.Event { return mailType.Event(id, payloadOf(seq)) }

// reminderEvent returns a mail that is due in an hour.
func reminderEvent(id string, seq int) outbox.Event {
	e := mailEvent(id, seq)
	e.NotBefore = time.Now().Add(time.Hour)
	return e
}

// mostlyOrders returns a mail for one event in a thousand.
func mostlyOrders(id string, seq int) outbox.Event {
	if seq%1000 == 0 {
		return mailEvent(id, seq)
	}
	return orderEvent(id, seq)
}

func applyNothing(context.Context, *store.Tx, consumer.Event[paddedSeq]) error { return nil }

func doNothing(context.Context, consumer.Event[paddedSeq]) error { return nil }

// workbench has the nodes and files of one measurement.
type workbench struct {
	dir     string
	repeats int // how often a single call is repeated
	opened  int
	closers []func() error
}

// start runs a new node without a broker, whose log has n events. opts need no Dir.
func (w *workbench) start(
	ctx context.Context, opts node.Options, n int, newEvent func(id string, seq int) outbox.Event,
) (*node.Node, error) {
	w.opened++
	opts.Dir = fmt.Sprintf("%s/node%d", w.dir, w.opened)
	opts.Synchronous = "NORMAL"
	opts.NoBroker = true
	opts.Logger = slog.New(slog.DiscardHandler)

	nd, err := node.Open(ctx, opts)
	if err != nil {
		return nil, err
	}
	w.closers = append(w.closers, nd.Close)

	if err := appendEvents(ctx, nd, n, newEvent); err != nil {
		return nil, err
	}
	return nd, nd.Start(ctx)
}

// close closes all that is open, so that it does not add to a later measurement.
func (w *workbench) close() (err error) {
	for _, closeOne := range w.closers {
		err = errors.Join(err, closeOne())
	}
	w.closers = nil
	return err
}

// perCall returns the processor time of one call of fn in µs, as the mean of w.repeats.
func (w *workbench) perCall(fn func() error) (float64, error) {
	return processorTimePer(w.repeats, func() error { return w.repeat(fn) })
}

func (w *workbench) repeat(fn func() error) error {
	for range w.repeats {
		if err := fn(); err != nil {
			return err
		}
	}
	return nil
}

// processorTimePer returns the processor time of fn in µs, divided by n.
func processorTimePer(n int, fn func() error) (float64, error) {
	runtime.GC() // fn should not pay for the garbage of the setup.
	before := exactProcessorTime()
	err := fn()
	return float64(exactProcessorTime()-before) / float64(time.Microsecond) / float64(n), err
}

// addConsumer adds a consumer that starts at the beginning of the log.
func addConsumer(nd *node.Node, name string, routes ...consumer.Route) error {
	return nd.Handle(consumer.Options{Name: name, Start: consumer.Beginning, Routes: routes})
}

// catchUp adds a consumer, and waits until it has handled the log.
func catchUp(ctx context.Context, nd *node.Node, name string, routes ...consumer.Route) error {
	if err := addConsumer(nd, name, routes...); err != nil {
		return err
	}
	return nd.Drain(ctx)
}

// appendOrder commits one order, and returns its position.
func appendOrder(ctx context.Context, nd *node.Node) (position int64, err error) {
	err = nd.Update(ctx, func(tx *store.Tx) error {
		appended, err := nd.Append(ctx, tx, orderEvent(nd.Store().NewID(), 1))
		if err != nil {
			return err
		}
		position = appended[0].Position
		return nil
	})
	return position, err
}

// orderAndWait commits one order, and waits until a consumer has handled it.
func orderAndWait(ctx context.Context, nd *node.Node, name string) error {
	position, err := appendOrder(ctx, nd)
	if err != nil {
		return err
	}
	return nd.WaitApplied(ctx, name, position)
}

// compareCosts measures a cost and then its baseline.
func compareCosts(measure func(isBaseline bool) (float64, error)) (cost, baseline float64, err error) {
	if cost, err = measure(false); err != nil {
		return 0, 0, err
	}
	baseline, err = measure(true)
	return cost, baseline, err
}
