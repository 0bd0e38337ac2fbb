package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"outlog/outbox"
	"outlog/store"
)

// Two events of one aggregate, appended with the rows they describe, and a third by
// a caller that has not seen the second.
func ExampleLog_Append() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "outbox")
	check(err)
	defer os.RemoveAll(dir)
	db, err := store.Open(ctx, store.Options{Path: filepath.Join(dir, "app.db")})
	check(err)
	defer db.Close()
	log, err := outbox.Open(ctx, db)
	check(err)

	check(db.Update(ctx, func(tx *store.Tx) error {
		if _, err := tx.ExecContext(ctx, `CREATE TABLE orders (id TEXT, status TEXT); INSERT INTO orders VALUES ('42', 'shipped')`); err != nil {
			return err
		}
		done, err := log.Append(ctx, tx,
			outbox.Event{AggregateType: "order", AggregateID: "42", Type: "OrderPlaced", Data: map[string]int{"qty": 2}},
			outbox.Event{AggregateType: "order", AggregateID: "42", Type: "OrderShipped", Payload: []byte(`{"carrier":"post"}`)})
		for _, d := range done {
			fmt.Printf("position %d, version %d\n", d.Position, d.Version)
		}
		return err
	}))

	err = db.Update(ctx, func(tx *store.Tx) error {
		_, err := log.Append(ctx, tx, outbox.Event{AggregateType: "order", AggregateID: "42", Version: 2, Type: "OrderCancelled", Data: struct{}{}})
		return err
	})
	fmt.Println(errors.Is(err, outbox.ErrVersionConflict))
	// Output:
	// position 1, version 1
	// position 2, version 2
	// true
}

// A program in any language appends with plain SQL, in the transaction that changes its own
// rows.
func ExampleOpen_plainSQL() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "outbox")
	check(err)
	defer os.RemoveAll(dir)
	db, err := store.Open(ctx, store.Options{Path: filepath.Join(dir, "app.db")})
	check(err)
	defer db.Close()
	log, err := outbox.Open(ctx, db)
	check(err)

	check(db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `INSERT INTO outbox_append (aggregate_type, aggregate_id, type, payload)
			VALUES ('order', '42', 'OrderShipped', '{"carrier":"post"}')`)
		return err
	}))
	events, err := log.Read(ctx, 0, outbox.Page{})
	check(err)
	fmt.Printf("%s %d: %s %s\n", events[0].AggregateID, events[0].AggregateVersion, events[0].Type, events[0].Payload)
	// Output: 42 1: OrderShipped {"carrier":"post"}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// An event that supersedes cancels the earlier delayed events of its aggregate.
func ExampleEvent_supersedes() {
	var visit, page struct{}
	tomorrow, in30Seconds := time.Now().AddDate(0, 0, 1), time.Now().Add(30*time.Second)

	move := outbox.Event{AggregateType: "visit-reminder", AggregateID: "42", Type: "ReminderDue", Data: visit, NotBefore: tomorrow, Supersedes: true}
	debounce := outbox.Event{AggregateType: "reindex", AggregateID: "7", Type: "ReindexDue", Data: page, NotBefore: in30Seconds, Supersedes: true}
	cancel := outbox.Event{AggregateType: "visit-reminder", AggregateID: "42", Type: "ReminderCancelled", Data: visit, Supersedes: true}

	_ = []outbox.Event{move, debounce, cancel} // Append each in the transaction of the change.
}
