package released

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"outlog/consumer"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// Named is the payload of the events in the directory "routes". The name "dead-2" stands for the second event of
// the aggregate "dead".
type Named struct {
	Name string `json:"name"`
}

// Consumer describes one consumer of the program that has left the directory "routes".
type Consumer struct {
	Name, Formerly string
	Types          []string
}

// RouteReleases are the three releases of that program, oldest first.
//
// The second removes the routes Refunded and Shipped from shop, and the consumer archive. The third brings Shipped
// back, renames mail to email, and replaces invoices by billing without Formerly.
var RouteReleases = [][]Consumer{
	{
		{Name: "shop", Types: []string{"Placed", "Refunded", "Shipped"}},
		{Name: "mail", Types: []string{"Placed"}},
		{Name: "invoices", Types: []string{"Invoiced"}},
		{Name: "archive", Types: []string{"Archived"}},
	},
	{
		{Name: "shop", Types: []string{"Placed"}},
		{Name: "mail", Types: []string{"Placed"}},
		{Name: "invoices", Types: []string{"Invoiced"}},
	},
	{
		{Name: "shop", Types: []string{"Placed", "Shipped"}},
		{Name: "email", Formerly: "mail", Types: []string{"Placed"}},
		{Name: "billing", Types: []string{"Invoiced"}},
	},
}

// OpenRelease opens a node with the given consumers. Each handler inserts a row into the table handled, and then
// returns the result of fail, which may be nil.
func OpenRelease(ctx context.Context, options node.Options, consumers []Consumer, fail func(name string) error) (*node.Node, error) {
	n, err := node.Open(ctx, options)
	if err != nil {
		return nil, err
	}

	err = n.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `CREATE TABLE IF NOT EXISTS handled (n INTEGER PRIMARY KEY, consumer TEXT, name TEXT) STRICT`)
		return err
	})
	for _, c := range consumers {
		err = errors.Join(err, n.Handle(c.options(fail)))
	}
	if err != nil {
		return nil, errors.Join(err, n.Close())
	}
	return n, nil
}

func (c Consumer) options(fail func(name string) error) consumer.Options {
	handle := func(ctx context.Context, tx *store.Tx, e consumer.Event[Named]) error {
		if _, err := tx.ExecContext(ctx, `INSERT INTO handled (consumer, name) VALUES (?, ?)`, c.Name, e.Data.Name); err != nil {
			return err
		}
		if fail == nil {
			return nil
		}
		return fail(e.Data.Name)
	}

	options := consumer.Options{Name: c.Name, Formerly: c.Formerly, Start: consumer.Beginning}
	for _, eventType := range c.Types {
		options.Routes = append(options.Routes, consumer.Apply(eventType, handle))
	}
	return options
}

// NamedEvent returns the event with a name such as "dead-2".
func NamedEvent(eventType, name string) outbox.Event {
	aggregate, _, _ := strings.Cut(name, "-")
	return outbox.Event{AggregateType: "order", AggregateID: aggregate, Type: eventType, Data: Named{name}}
}

// AppendAll appends events in one transaction.
func AppendAll(ctx context.Context, n *node.Node, events ...outbox.Event) (appended []outbox.Appended, err error) {
	err = n.Update(ctx, func(tx *store.Tx) error {
		appended, err = n.Append(ctx, tx, events...)
		return err
	})
	return appended, err
}

// TypeReleases are the targets of the three releases that have left the installation "types", oldest first.
//
// The second removes Refunded and Shipped from crm, moves Reminded from crm to picky, and removes the target audit.
// The third brings Shipped back, adds Welcomed, and renames erp to bulk.
var TypeReleases = []string{
	TypesConfig("crm: Placed, Refunded, Shipped, Reminded", "erp: Invoiced", "audit: Audited", "picky: Offered"),
	TypesConfig("crm: Placed", "erp: Invoiced", "picky: Offered, Reminded"),
	TypesConfig("crm: Placed, Shipped, Welcomed", "bulk formerly erp: Invoiced", "picky: Offered, Reminded"),
}

// TypesConfig returns an outlog.yaml with targets such as "crm: Placed, Shipped" or "bulk formerly erp: Invoiced".
func TypesConfig(targets ...string) string {
	config := "database: app.db\nhttp: 127.0.0.1:0\nhistory_age: -1ns\ndeliver:\n"
	for _, target := range targets {
		names, types, _ := strings.Cut(target, ": ")
		name, formerly, isRenamed := strings.Cut(names, " formerly ")
		if isRenamed {
			formerly = ", formerly: " + formerly
		}
		config += fmt.Sprintf("  %s: { webhook: \"env:%s\", types: [%s], attempts: 1%s }\n", name, strings.ToUpper(name), types, formerly)
	}
	return config
}
