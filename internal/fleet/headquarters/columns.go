package headquarters

import (
	"context"
	"strings"

	"outlog/store"
)

// columnList pairs each SQL column or expression with its Go value. The stored names of many columns
// differ from the names in the code, so a wide query lists the two side by side.
type columnList []struct {
	sql   string
	value any // a pointer to scan into for a SELECT, and the new value for an UPDATE
}

// selectSQL returns the columns as the list of a SELECT clause.
func (columns columnList) selectSQL() string {
	expressions := make([]string, len(columns))
	for i, column := range columns {
		expressions[i] = column.sql
	}
	return strings.Join(expressions, ", ")
}

func (columns columnList) values() []any {
	values := make([]any, len(columns))
	for i, column := range columns {
		values[i] = column.value
	}
	return values
}

// setSQL returns the columns as the list of a SET clause, with a parameter for each.
func (columns columnList) setSQL() string {
	assignments := make([]string, len(columns))
	for i, column := range columns {
		assignments[i] = column.sql + " = ?"
	}
	return strings.Join(assignments, ", ")
}

// updateLog sets columns in the row of a site log.
func updateLog(ctx context.Context, tx *store.Tx, logNumber int64, columns columnList) error {
	args := append(columns.values(), logNumber)
	_, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET `+columns.setSQL()+` WHERE number = ?`, args...)
	return err
}
