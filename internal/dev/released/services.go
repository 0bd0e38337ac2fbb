package released

import (
	"cmp"
	"context"

	"outlog/broker"
	"outlog/consumer"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// SourceNATS returns the options with which an App can be subscribed to.
func SourceNATS() broker.NATS {
	return broker.NATS{Name: "orders", Listen: "127.0.0.1:0", Token: "a-token-of-sixteen-characters"}
}

// SubscriptionTo returns a subscription to a node with SourceNATS, whose server must be up.
func SubscriptionTo(source *node.Node) []node.Subscription {
	server := broker.NATS{URL: "nats://" + source.Broker().Listening(), Token: SourceNATS().Token}
	return []node.Subscription{{Name: SourceNATS().Name, Start: consumer.Beginning, NATS: server}}
}

// Billing returns a consumer that appends an invoice for each changed order, and a charge for each invoice.
// Its handlers return result after they have committed their event.
func Billing(n *node.Node, result error) consumer.Options {
	appendEvent := func(aggregateType, eventType string) func(context.Context, consumer.Event[Fact]) error {
		return func(ctx context.Context, e consumer.Event[Fact]) error {
			followUp := outbox.Event{AggregateType: aggregateType, AggregateID: e.AggregateID, Type: eventType, Data: e.Data}
			err := n.Update(ctx, func(tx *store.Tx) error {
				_, err := n.Append(ctx, tx, followUp)
				return err
			})
			return cmp.Or(err, result)
		}
	}

	return consumer.Options{Name: "billing", Start: consumer.Beginning, Routes: []consumer.Route{
		consumer.Do("Changed", appendEvent("invoice", "Invoiced")),
		consumer.Do("Invoiced", appendEvent("charge", "Charged")),
	}}
}
