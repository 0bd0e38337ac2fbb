package store_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"outlog/store"
)

// A callback that returns nil is committed. One that returns an error is rolled back.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "outlog-example")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	db, err := store.Open(ctx, store.Options{Path: filepath.Join(dir, "app.db")})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	err = db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `CREATE TABLE stock (qty INTEGER); INSERT INTO stock VALUES (5)`)
		return err
	})
	fmt.Println("first update:", err)

	err = db.Update(ctx, func(tx *store.Tx) error {
		if _, err := tx.ExecContext(ctx, `UPDATE stock SET qty = qty - 1`); err != nil {
			return err
		}
		return errors.New("payment declined")
	})
	fmt.Println("second update:", err)

	var qty int
	if err := db.Reader().QueryRowContext(ctx, `SELECT qty FROM stock`).Scan(&qty); err != nil {
		log.Fatal(err)
	}
	fmt.Println("in stock:", qty)
	// Output:
	// first update: <nil>
	// second update: payment declined
	// in stock: 5
}
