package retention

import (
	"context"
	"fmt"

	"outlog/internal/source/pages"
	"outlog/store"
)

// SQLite overwrites a row that is deleted. But a deletion may also rearrange the neighbouring pages, and
// then leaves old copies of their rows in the unused space. Those outlive the rows themselves.

// erase overwrites the unused space in the log's pages around some positions.
func erase(ctx context.Context, tx *store.Tx, first, last int64) error {
	var root uint32
	if err := tx.QueryRowContext(ctx, `SELECT rootpage FROM sqlite_schema WHERE name = 'outbox'`).Scan(&root); err != nil {
		return err
	}
	seen := map[uint32]bool{} // a damaged tree may have a cycle
	for todo := []uint32{root}; len(todo) > 0; todo = todo[1:] {
		if seen[todo[0]] {
			continue
		}
		seen[todo[0]] = true
		var data []byte
		if err := tx.QueryRowContext(ctx, `SELECT data FROM sqlite_dbpage WHERE pgno = ?`, todo[0]).Scan(&data); err != nil {
			return fmt.Errorf("read page %d: %w", todo[0], err)
		}
		near, changed := pages.Erase(data, first, last)
		if todo = append(todo, near...); !changed {
			continue
		}
		if _, err := tx.ExecContext(ctx, `UPDATE sqlite_dbpage SET data = ? WHERE pgno = ?`, data, todo[0]); err != nil {
			return fmt.Errorf("erase the unused space of page %d: %w", todo[0], err)
		}
	}
	return nil
}
