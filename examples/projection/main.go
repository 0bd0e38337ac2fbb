// Projection maintains a read model (sales per day and customer) next to the rows that it
// is derived from, and shows two ways to rebuild it while sales continue.
//
//	go run ./examples/projection
//
//	sales + Sold ──┬─► consumer sales-by-day-1 ──► sales_by_day_1 ─╮
//	               │                                               ├─► view sales_by_day ──► readers
//	               └─► consumer sales-by-day-2 ──► sales_by_day_2 ─╯
//
// Reset and replay is the way to fix a model that is wrong. The consumer's Clear empties
// the table in the transaction that moves its cursor to the beginning, and the consumer
// then applies every event again. This needs no second table, but readers see an
// incomplete model until it has caught up (TestResetWhileSalesContinue).
//
// Shadow and switch is the way to change a model. The new version is a second consumer
// with its own table. It starts at the beginning of the log, while readers still use the
// old version. When it has caught up, the old consumer is paused for a moment, and one
// transaction switches the readers over. So they never see an incomplete model
// (TestReadersNeverSeeHalfAModel).
//
// A model is correct if it equals a query over the sales that its consumer has applied.
// Version.newConsistencyCheck can test this at any moment. Both ways need all events from the
// first one on. If the log is pruned, a reset fails with consumer.ErrPruned, and a new
// version starts at the oldest remaining event.
//
// The payload of Sold has changed too, from euros to cents. The demonstration begins with events
// of the old version, and events.go upgrades them for each rebuild (TestModelHasBothVersionsOfSold).
//
// Start reading at projection.go, then switch.go.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
)

func main() {
	d := demo{out: os.Stdout}
	flag.IntVar(&d.sales, "sales", 20_000, "number of sales before the first rebuild")
	flag.Parse()

	if err := d.run(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, "projection:", err)
		os.Exit(1)
	}
}
