// Projection keeps a read model (sales per day and customer) next to the rows that it is
// derived from, and rebuilds it in two ways while sales go on.
//
//	go run ./examples/projection
//
//	sales + Sold ──┬─► consumer sales-by-day-1 ──► sales_by_day_1 ─╮
//	               │                                               ├─► view sales_by_day ──► readers
//	               └─► consumer sales-by-day-2 ──► sales_by_day_2 ─╯
//
// Reset and replay: the consumer's Clear empties the table in the transaction
// that moves its cursor to the beginning; the log gives every event again. It
// needs no second table, and readers see the model grow from nothing. That is
// for a model that is wrong (TestResetWhileSalesGoOn).
//
// Shadow and switch: another version of the model is another consumer with a table of its own. It starts at
// the beginning, while the old one is kept up to date and read. When it has applied all that the old one has,
// one transaction puts it in the old one's place (the old one is held for that moment): readers never see half
// of a model (TestReadersNeverSeeHalfAModel). That is for a model that changes.
//
// A model is correct if it equals a query over the sales that its consumer has applied.
// Version.check says so at every moment; so does verify. Both ways need the events from the
// first one on: a log that is pruned refuses the reset (consumer.ErrPruned), and begins a new
// version at the oldest event it has.
//
// Start reading at projection.go, then serve.go.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
)

func main() {
	d := demo{out: os.Stdout}
	flag.IntVar(&d.sales, "sales", 20_000, "how many before it begins")
	flag.Parse()
	if err := d.run(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, "projection:", err)
		os.Exit(1)
	}
}
