package consumerstate

import (
	"database/sql"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/engine/parked"
)

func TestWhichRoutesTakeARun(t *testing.T) {
	db, err := sql.Open("sqlite", ":memory:")
	require.NoError(t, err)
	defer db.Close()
	query := `SELECT ` + RoutesEvent("o", "?1") + ` FROM (SELECT 'digest' AS type, ?2 AS aggregate_type) o`

	for _, tc := range []struct {
		name                 string
		routes               []string
		takesRun, takesOther bool
	}{
		{name: "all types", routes: []string{"*"}, takesOther: true},
		{name: "a prefix", routes: []string{"d*"}, takesOther: true},
		{name: "the name", routes: []string{"digest"}, takesRun: true, takesOther: true},
		{name: "the name and all types", routes: []string{"*", "digest"}, takesRun: true, takesOther: true},
		{name: "another name and all types", routes: []string{"*", "cleanup"}, takesOther: true},
		{name: "the pair of the run", routes: []string{JobRoute("digest")}, takesRun: true},
		{name: "another pair", routes: []string{parked.TypePair("digest", "order")}, takesOther: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			types, err := json.Marshal(tc.routes)
			require.NoError(t, err)

			for aggregateType, want := range map[string]bool{RunAggregateType: tc.takesRun, "order": tc.takesOther} {
				var inSQL bool
				require.NoError(t, db.QueryRowContext(t.Context(), query, string(types), aggregateType).Scan(&inSQL))

				require.Equal(t, want, inSQL, "in SQL, for %s", aggregateType)
				require.Equal(t, want, AnyRouteMatches(tc.routes, "digest", aggregateType), "in Go, for %s", aggregateType)
			}
		})
	}
}
