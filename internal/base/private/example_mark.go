package private

import "context"

// ExampleMark is SQLite's application_id in a log that the built-in example has run last. It is in the
// file's header, so a backup keeps it, and it can be read if tables are damaged.
const ExampleMark = 0x6f6c6578 // "olex"

// HasExampleMark reports whether a log has ExampleMark.
func HasExampleMark(ctx context.Context, reader ReadPool) (bool, error) {
	var id int64
	err := reader.QueryRowContext(ctx, "PRAGMA application_id").Scan(&id)
	return id == ExampleMark, err
}
