// Saga is an order that four services work on, none of which calls another:
// each is a consumer that does its step and appends the next event in one
// transaction.
//
//	go run ./examples/saga
//
//	OrderPlaced ──stock──► StockReserved ──payments──► PaymentTaken ──shipping──► OrderShipped ──► shipped
//	     │                      │                           │
//	     └► StockRefused        └► PaymentRefused           └► ShipmentRefused ──payments──► PaymentRefunded
//	              │                     └──────stock──► StockReleased ◄──────stock─────────────────┘
//	              └───────────────────────► cancelled ◄──────┘
//
// When a step is refused, the steps before it undo their work, last first. A step
// that only fails (the program makes one in four fail, after it has done its work)
// is undone whole and tried again; one that fails too often is refused.
// Compensations are tried until they succeed, so every saga ends in shipped or
// cancelled, whatever fails, and never in between (TestEverySagaEnds, also with
// crashes).
//
// The payment is a row here. A real one happens outside the database: make that
// step a consumer.Do, give the provider the event's id as idempotency key, and
// append the answer in an Update of its own; with an id derived from the event
// it is appended once.
//
// Start reading at saga.go, then services.go; checks.go has the invariants.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
)

func main() {
	o := demo{}
	flag.Uint64Var(&o.seed, "seed", 1, "of the orders and of what fails")
	flag.IntVar(&o.orders, "orders", 200, "how many")
	flag.Parse()
	if err := o.run(context.Background(), os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "saga:", err)
		os.Exit(1)
	}
}
