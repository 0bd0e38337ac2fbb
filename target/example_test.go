package target_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"os"

	"outlog/consumer"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
	"outlog/target"
)

// A webhook gets the orders, and workers can ask for the invoices.
func Example() {
	crm := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		fmt.Println("the CRM got a", r.Method, "of", r.Header.Get("Content-Type"))
	}))
	defer crm.Close()
	url, secret, mux := crm.URL, "whsec_ZXhhbXBsZSBvbmx5OiBtYWtlIHlvdXIgb3duIGtleQ==", http.NewServeMux()
	ctx, stop := context.WithCancel(context.Background())
	dir, err := os.MkdirTemp("", "outlog-example")
	check(err)
	n, err := node.Open(ctx, node.Options{Dir: dir, NoBroker: true})
	check(err)

	targets, err := target.Add(ctx, n,
		target.Options{Name: "crm", Start: consumer.Beginning, To: target.Webhook{URL: url, Secrets: []string{secret}}},
		target.Options{Name: "reports", Start: consumer.Beginning, To: target.Pull{}, Types: []string{"Invoice*"}})
	check(err)
	defer targets.Close()
	mux.Handle("/pull/", targets)

	ended := make(chan error, 1)
	go func() { ended <- n.Run(ctx) }()
	check(n.Update(ctx, func(tx *store.Tx) error {
		_, err := n.Append(ctx, tx, outbox.Event{AggregateType: "order", AggregateID: "17", Type: "OrderPlaced", Data: "ada"})
		return err
	}))
	check(n.Drain(ctx))
	stop()
	check(errors.Join(<-ended, n.Close(), os.RemoveAll(dir)))
	// Output: the CRM got a POST of application/json
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
