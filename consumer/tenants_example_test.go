package consumer_test

import (
	"context"
	"fmt"

	"outlog/consumer"
	"outlog/event"
	"outlog/outbox"
	"outlog/store"
)

// With TenantConcurrency, one customer's backlog or outage does not delay the others.
func ExampleOptions_tenants() {
	ctx := context.Background()
	uploaded := event.Define[string]("document", "Uploaded")
	convert := func(_ context.Context, e consumer.Event[string]) error {
		fmt.Println("converting", e.Data, "as", e.AggregateID)
		return nil
	}

	converter := consumer.Options{
		Name: "converter", Start: consumer.Beginning,
		Concurrency: 8, TenantConcurrency: 4,
		Routes: []consumer.Route{uploaded.Do(convert)},
	}
	upload := uploaded.Event("acme:doc-17", "report.docx") // The tenant is acme.

	n, _, end := newNode(ctx, converter)
	defer end()
	var appended []outbox.Appended
	must(n.Update(ctx, func(tx *store.Tx) (err error) {
		appended, err = n.Append(ctx, tx, upload)
		return err
	}))
	must(n.WaitApplied(ctx, "converter", appended[0].Position))
	// Output: converting report.docx as acme:doc-17
}
