package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"time"

	"outlog/node"
)

// childVariable makes this program run one service. It holds childSettings as JSON. An argument
// would show the token to the machine's other users.
const childVariable = "SAGA_CHILD"

type childSettings struct {
	Service string
	Dir     string
	Network network
	Seed    uint64
	Orders  int
}

// request places an order. Without an OrderID, it asks for the service's books.
type request struct {
	OrderID string
	Order   Order
}

// runChild runs one service until its input ends. That also happens if its parent is killed.
func runChild(ctx context.Context, settingsJSON string) (err error) {
	var settings childSettings
	if err := json.Unmarshal([]byte(settingsJSON), &settings); err != nil {
		return fmt.Errorf("%s: %w", childVariable, err)
	}

	opts := settings.Network.options(settings.Service)
	opts.Dir = settings.Dir
	opts.Logger = slog.New(slog.DiscardHandler) // Each kill would be an error in the other services' logs.
	n, err := node.Open(ctx, opts)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, n.Close()) }()

	saga := Saga{Node: n, InjectFailure: randomFailures(settings.Seed)}
	if err := saga.seedDatabase(ctx, settings.Orders, settings.Service); err != nil {
		return err
	}
	if err := saga.Handle(settings.Service); err != nil {
		return err
	}
	if err := saga.Start(ctx); err != nil {
		return err
	}

	// A real service would keep working without its server. The demo reports a wrong URL at once.
	for opts.NATS.URL != "" && !n.Status().BrokerUp {
		if server := n.Broker().State(); server.Restarts > 0 && !server.Up {
			return errors.New(server.Reason)
		}
		time.Sleep(10 * time.Millisecond)
	}
	return saga.serve(ctx, settings.Service)
}

// serve responds to the requests on standard input. It stands in for a real service's HTTP API.
func (s Saga) serve(ctx context.Context, service string) error {
	requests, responses := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var req request
		err := requests.Decode(&req)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}

		var response books
		if req.OrderID != "" {
			err = s.Place(ctx, req.OrderID, req.Order)
		} else {
			response, err = s.readBooks(ctx, service)
		}
		if err != nil {
			return err
		}

		if err := responses.Encode(response); err != nil {
			return err
		}
	}
}
