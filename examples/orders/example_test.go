package orders_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"outlog/examples/orders"
	"outlog/node"
	"outlog/store"
)

// This example places an order, and shows what the two consumers did with its event.
func Example() {
	ctx, stop := context.WithCancel(context.Background())
	dir, err := os.MkdirTemp("", "outlog-example")
	check(err)
	defer os.RemoveAll(dir)
	n, err := node.Open(ctx, node.Options{Dir: dir, Migrations: []store.Migrations{orders.Migrations()}})
	check(err)
	for _, c := range orders.Consumers() {
		check(n.Handle(c))
	}
	ended := make(chan error, 1)
	go func() { ended <- n.Run(ctx) }()

	shop := orders.New(n, nil)
	receipt, err := shop.Place(ctx, "", orders.Order{CustomerID: "c1", Lines: []orders.Line{{SKU: "tea", Qty: 2, UnitPriceCents: 450}}})
	check(err)
	check(shop.Wait(ctx, receipt.OrderID))
	order, err := shop.Show(ctx, receipt.OrderID)
	check(err)
	fmt.Println(order.Status, order.TotalCents)
	for _, c := range order.Events[0].Consumers {
		fmt.Println(c.Name, c.State)
	}

	stop()
	check(errors.Join(<-ended, n.Close()))
	// Output:
	// created 900
	// inventory applied
	// notifications applied
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
