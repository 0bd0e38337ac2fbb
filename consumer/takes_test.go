package consumer_test

import (
	"database/sql"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/engine/consumerstate"
)

// RoutesType refers to the caller's column, even if json_each has a column of the same name.
func TestRoutesTypeReadsTheCallersColumn(t *testing.T) {
	db, err := sql.Open("sqlite", ":memory:")
	require.NoError(t, err)
	defer db.Close()

	wantByPatterns := map[string]string{
		`["OrderPlaced"]`:     "OrderPlaced",
		`["Order*"]`:          "OrderPaid OrderPlaced",
		`["*Paid","Invoice"]`: "Invoice OrderPaid",
		`["t*"]`:              "",
	}
	columns := []string{"type", "key", "value", "atom", "id", "parent", "fullkey", "path", "json", "root", "e.type"}
	for _, column := range columns {
		t.Run(column, func(t *testing.T) {
			query := fmt.Sprintf(`WITH e (%s) AS (VALUES ('Invoice'), ('OrderPaid'), ('OrderPlaced'))
				SELECT coalesce(group_concat(%s, ' '), '') FROM e WHERE %s`,
				strings.TrimPrefix(column, "e."), column, consumerstate.RoutesType(column, "?1"))

			for patterns, want := range wantByPatterns {
				var got string
				require.NoError(t, db.QueryRowContext(t.Context(), query, patterns).Scan(&got))
				require.Equal(t, want, got, patterns)
			}
		})
	}
}
