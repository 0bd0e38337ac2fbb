package node

import (
	"context"
	"fmt"
	"time"

	"outlog/internal/base/private"
	"outlog/internal/base/retry"
	"outlog/store"
)

// updateExampleMark records whether the built-in example runs this node. Commands run the example's
// handlers on a marked log, so no consumer may start before this has succeeded. It retries until ctx ends.
func (n *Node) updateExampleMark(ctx context.Context) {
	for attempt := 1; ; attempt++ {
		err := n.writeExampleMark(context.WithoutCancel(ctx))
		if err == nil {
			return
		}

		if attempt == 1 {
			n.opts.logger("node").Warn("could not record which program runs this log; deliveries wait for that", "error", err)
		}
		if !retry.Sleep(ctx, time.Second) {
			return
		}
	}
}

// writeExampleMark sets or clears the mark. It leaves an application's own id as it is.
func (n *Node) writeExampleMark(ctx context.Context) error {
	oldID, newID := private.ExampleMark, 0
	if n.isExample {
		oldID, newID = 0, private.ExampleMark
	}

	var id int
	if err := n.reader.QueryRowContext(ctx, "PRAGMA application_id").Scan(&id); err != nil {
		return err
	}
	if id != oldID {
		return nil
	}

	return n.db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, fmt.Sprintf("PRAGMA application_id = %d", newID))
		return err
	})
}
