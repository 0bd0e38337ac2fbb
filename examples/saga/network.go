package main

import (
	"crypto/rand"
	"fmt"
	mathrand "math/rand/v2"
	"net"

	"outlog/broker"
	"outlog/consumer"
	"outlog/node"
)

// sources lists the services whose events each service handles.
var sources = map[string][]string{
	"orders":   {"stock", "shipping"},
	"stock":    {"orders", "payments"},
	"payments": {"stock", "shipping"},
	"shipping": {"payments"},
}

// network says how separate services reach each other: through a NATS server, or at each other's
// listeners. The zero value suits outlogtest.Connect.
type network struct {
	URL    string // of the server
	Prefix string // of the services' names on that server

	Listeners map[string]string // host:port by service
	Token     string            // for all listeners
}

// options returns the options of a node that runs one service.
func (n network) options(service string) node.Options {
	name := n.Prefix + service
	opts := node.Options{
		Migrations: migrations(service),
		NATS:       broker.NATS{Name: name, Subject: name, URL: n.URL, Listen: n.Listeners[service], Token: n.Token},
	}

	for _, source := range sources[service] {
		subscription := node.Subscription{Name: n.Prefix + source, Start: consumer.Beginning}
		if address := n.Listeners[source]; address != "" {
			subscription.NATS = broker.NATS{URL: "nats://" + address, Token: n.Token}
		}
		opts.Subscribe = append(opts.Subscribe, subscription)
	}
	return opts
}

// newNetwork returns a network on a NATS server, or on free loopback ports if natsURL is "".
func newNetwork(natsURL string) (network, error) {
	if natsURL != "" {
		// A stream belongs to one database, and each run has new databases. Real services keep their names.
		return network{URL: natsURL, Prefix: "saga-" + rand.Text()[:6] + "-"}, nil
	}

	n := network{Listeners: map[string]string{}, Token: rand.Text()}
	for _, service := range allServices {
		listener, err := listenOnFreePort()
		if err != nil {
			return network{}, err
		}
		defer listener.Close() // Until then, the next service cannot get the same port.
		n.Listeners[service] = listener.Addr().String()
	}
	return n, nil
}

// listenOnFreePort avoids port 0. The system could give such a port to another program while its service restarts.
func listenOnFreePort() (listener net.Listener, err error) {
	for range 100 {
		listener, err = net.Listen("tcp", fmt.Sprint("127.0.0.1:", 10_000+mathrand.IntN(10_000)))
		if err == nil {
			return listener, nil
		}
	}
	return nil, err
}
