package consumer_test

import (
	"database/sql"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/engine/consumerstate"
)

// TestTakesReadsTheCallersColumn also if json_each has a column of the same name.
func TestTakesReadsTheCallersColumn(t *testing.T) {
	db, err := sql.Open("sqlite", ":memory:")
	require.NoError(t, err)
	defer db.Close()
	for _, column := range []string{"type", "key", "value", "atom", "id", "parent", "fullkey", "path", "json", "root", "e.type"} {
		name := map[bool]string{true: "type", false: column}[column == "e.type"]
		for types, want := range map[string]string{`["OrderPlaced"]`: "OrderPlaced", `["Order*"]`: "OrderPaid OrderPlaced", `["*Paid","Invoice"]`: "Invoice OrderPaid", `["t*"]`: ""} {
			var got string
			require.NoError(t, db.QueryRowContext(t.Context(), `WITH e (`+name+`) AS (VALUES ('Invoice'), ('OrderPaid'), ('OrderPlaced'))
				SELECT coalesce(group_concat(`+column+`, ' '), '') FROM e WHERE `+consumerstate.RoutesType(column, "?1"), types).Scan(&got))
			require.Equal(t, want, got, "%s in %s", column, types)
		}
	}
}
