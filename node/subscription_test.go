package node_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/consumer"
	"outlog/node"
)

func TestInvalidSubscriptions(t *testing.T) {
	changesByMessage := map[string]func(*node.Options){
		"needs the Start":      func(o *node.Options) { o.Subscribe[0].Start = consumer.Start{} },
		"Oldest or":            func(o *node.Options) { o.Subscribe[0].Start = consumer.At(5) },
		"each needs a Name":    func(o *node.Options) { o.Subscribe[0].Name = "nats://user:secret@host" },
		"node's own NATS.Name": func(o *node.Options) { o.Subscribe[0].Name = "stock" },
		"is listed twice":      func(o *node.Options) { o.Subscribe = append(o.Subscribe, o.Subscribe[0]) },
		"empty entry in Types": func(o *node.Options) { o.Subscribe[0].Types = []string{""} },
		"must not set NATS":    func(o *node.Options) { o.Subscribe[0].NATS = o.NATS },
		"needs a NATS.URL":     func(o *node.Options) { o.Subscribe[0].NATS.Token = "secret" },
		"NATS.URL is invalid":  func(o *node.Options) { o.Subscribe[0].NATS.URL = "http://user:secret@host" },
		"different prefixes":   func(o *node.Options) { o.NATS.Subject = "" },
		"no other events":      func(o *node.Options) { o.Mirror.Log = "0123456789abcdef" },
	}

	for message, change := range changesByMessage {
		t.Run(message, func(t *testing.T) {
			opts := node.Options{
				Dir:       "data",
				NATS:      broker.NATS{URL: "nats://127.0.0.1:4222", Name: "stock", Subject: "stock"},
				Subscribe: []node.Subscription{{Name: "orders", Start: consumer.Beginning}},
			}
			require.NoError(t, opts.Check())

			change(&opts)
			require.ErrorContains(t, opts.Check(), message)
			require.NotContains(t, opts.Check().Error(), "secret")
		})
	}
}
