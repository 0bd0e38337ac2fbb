package node_test

import (
	"context"
	"fmt"
	"os"

	"outlog/node"
	"outlog/store"
)

// A service writes with Update, and reads its own tables through Reader.
func ExampleNode_Store() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "outlog-example")
	check(err)
	defer os.RemoveAll(dir)
	n, err := node.Open(ctx, node.Options{Dir: dir, NoBroker: true})
	check(err)
	defer n.Close()

	check(n.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `CREATE TABLE reservations (qty INTEGER); INSERT INTO reservations VALUES (2), (3)`)
		return err
	}))

	var qty int
	err = n.Store().Reader().QueryRowContext(ctx, `SELECT sum(qty) FROM reservations`).Scan(&qty)
	check(err)

	fmt.Println(qty)
	// Output: 5
}
