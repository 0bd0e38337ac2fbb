package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/run/standalone"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

const (
	singleEvents  = 2_000
	backlogEvents = 20_000
)

// path is one of the ways that most events take.
type path struct {
	name string
	run  func(ctx context.Context, dir string) (counts, error)
}

var paths = []path{
	{"append in an Update each", withNode(appendSingly)},
	{"append in one Update", withNode(appendAtOnce)},
	{"Apply", withNode(drainInto(orderPlaced.Apply(insertEffect)))},
	{"Do", withNode(drainInto(orderPlaced.Do(func(context.Context, consumer.Event[order]) error { return nil })))},
	{"import and webhook", importAndDeliver},
}

func (p path) measure() (counts, error) {
	dir, err := os.MkdirTemp("", "outlog-costs")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)

	result, err := p.run(context.Background(), dir)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", p.name, err)
	}
	return result, nil
}

type order struct {
	Customer string `json:"customer"`
	Cents    int    `json:"cents"`
	Note     string `json:"note"`
}

const note = "Please leave it on the ground floor, because the bell does not work. Between nine and noon, or after six."

var orderPlaced = event.Define[order]("order", "OrderPlaced")

// newOrders returns events that each have an aggregate of their own.
func newOrders(count int) []outbox.Event {
	events := make([]outbox.Event, count)
	for i := range events {
		events[i] = orderPlaced.Event(fmt.Sprintf("%08d", i), order{Customer: fmt.Sprint(i % 500), Cents: i, Note: note})
	}
	return events
}

func insertEffect(ctx context.Context, tx *store.Tx, e consumer.Event[order]) error {
	_, err := tx.ExecContext(ctx, `INSERT INTO effects VALUES (?, ?)`, e.AggregateID, e.Data.Cents)
	return err
}

func withNode(run func(context.Context, *node.Node) (counts, error)) func(context.Context, string) (counts, error) {
	return func(ctx context.Context, dir string) (result counts, err error) {
		n, err := node.Open(ctx, node.Options{Dir: dir, NoBroker: true, Synchronous: "NORMAL", Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, n.Close()) }()

		err = n.Update(ctx, func(tx *store.Tx) error {
			_, err := tx.ExecContext(ctx, `CREATE TABLE effects (order_id TEXT PRIMARY KEY, cents INTEGER) WITHOUT ROWID`)
			return err
		})
		if err := errors.Join(err, n.Start(ctx)); err != nil {
			return nil, err
		}
		return run(ctx, n)
	}
}

func commit(ctx context.Context, n *node.Node, events ...outbox.Event) error {
	return n.Update(ctx, func(tx *store.Tx) error {
		_, err := n.Append(ctx, tx, events...)
		return err
	})
}

func appendSingly(ctx context.Context, n *node.Node) (counts, error) {
	events := newOrders(singleEvents)
	return countEach(len(events), func() error {
		for _, e := range events {
			if err := commit(ctx, n, e); err != nil {
				return err
			}
		}
		return nil
	})
}

func appendAtOnce(ctx context.Context, n *node.Node) (counts, error) {
	events := newOrders(backlogEvents)
	return countEach(len(events), func() error { return commit(ctx, n, events...) })
}

func drainInto(route consumer.Route) func(context.Context, *node.Node) (counts, error) {
	return func(ctx context.Context, n *node.Node) (counts, error) {
		if err := commit(ctx, n, newOrders(backlogEvents)...); err != nil {
			return nil, err
		}

		return countEach(backlogEvents, func() error {
			if err := n.Handle(consumer.Options{Name: "effects", Start: consumer.Beginning, Routes: []consumer.Route{route}}); err != nil {
				return err
			}
			return n.Drain(ctx)
		})
	}
}

// importAndDeliver counts `outlog run --once` on a table of waiting rows. The allocations include the receiver's.
func importAndDeliver(ctx context.Context, dir string) (counts, error) {
	var received atomic.Int64
	receiver := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { received.Add(1) }))
	defer receiver.Close()

	settingsFile := filepath.Join(dir, "outlog.yaml")
	settings := fmt.Sprintf("database: app.db\ndeliver:\n  crm: { webhook: '%s' }\n", receiver.URL)
	if err := errors.Join(fillTable(ctx, filepath.Join(dir, "app.db")), os.WriteFile(settingsFile, []byte(settings), 0o600)); err != nil {
		return nil, err
	}

	return countEach(backlogEvents, func() error {
		args := []string{"run", "--once", "--from", "beginning", "--file", settingsFile}
		status := standalone.Main(args, io.Discard, io.Discard)
		if status != 0 || received.Load() != backlogEvents {
			return fmt.Errorf("the run has sent %d events, and exited with %d", received.Load(), status)
		}
		return nil
	})
}

func fillTable(ctx context.Context, file string) error {
	const script = `
		PRAGMA journal_mode = wal;
		CREATE TABLE outbox (
			id INTEGER PRIMARY KEY AUTOINCREMENT, aggregate_type TEXT, aggregate_id TEXT, type TEXT, payload TEXT,
			event_id TEXT DEFAULT (lower(hex(randomblob(16)))), created_at TEXT DEFAULT CURRENT_TIMESTAMP);
		WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < ?1)
		INSERT INTO outbox (aggregate_type, aggregate_id, type, payload)
		SELECT 'order', n, 'OrderPlaced', json_object('cents', n, 'note', ?2) FROM numbers`

	db, err := sql.Open("sqlite", file)
	if err != nil {
		return err
	}
	_, err = db.ExecContext(ctx, script, backlogEvents, note)
	return errors.Join(err, db.Close())
}
