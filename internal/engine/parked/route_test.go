package parked

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

func TestRoutedSearchesUseTheirIndex(t *testing.T) {
	f := newQueueFixture(t, false)

	for query, args := range map[string][]any{
		selectItems + whereDue.ofRoute:     {"c", 1, 1, 3, "do"},
		selectItems + whereSuspect.ofRoute: {"c", 1, 3, "do"},
		selectNextDue.ofRoute:              {"c", "do"},
	} {
		plan := strings.Join(testkit.QueryPlan(t, f.db.Reader(), query, args...), "\n")
		require.Contains(t, plan, "outlog_parked_routed (consumer=? AND route=? AND state=?", query)
		require.NotContains(t, plan, "outlog_parked_due", query)
	}
}

func TestParkedEventsFollowTheStoredTypes(t *testing.T) {
	f := newQueueFixture(t, false)
	f.inTransaction(func(ctx context.Context, tx *store.Tx) error {
		const insert = `
			INSERT INTO outlog_consumers (name, position, start_position, types, created_at, updated_at)
			VALUES ('c', 0, 0, '["Placed"]', 1, 1)`
		_, err := tx.ExecContext(ctx, insert)
		return err
	})
	dueWith := func(types string, newAggregate string) (forApply, forDo int) {
		f.queue.Types = types
		f.inTransaction(f.queue.StoreTypes)
		f.parkAll(f.append(newAggregate, 1), 0)

		count := func(queue Queue) int {
			due, err := queue.Due(t.Context(), f.db.Reader(), f.db.Now(), 10)
			require.NoError(t, err)
			return len(due)
		}
		doQueue := f.queue
		doQueue.ExcludeTypes = true
		return count(f.queue), count(doQueue)
	}
	f.parkAll(f.append("parked before the types", 1), 0)

	forApply, forDo := dueWith(`["Placed"]`, "a")
	require.Equal(t, 2, forApply)
	require.Zero(t, forDo)

	forApply, forDo = dueWith(`["Placed", "Placed\u001forder"]`, "b")
	require.Zero(t, forApply, "the pair is an exception to its type")
	require.Equal(t, 3, forDo)
}

// A row without its route would never become due for a consumer with both kinds of routes.
func TestEveryInsertSetsTheRoute(t *testing.T) {
	files, err := filepath.Glob("*.go")
	require.NoError(t, err)

	inserts := 0
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		if strings.HasSuffix(file, "_test.go") {
			continue
		}

		for _, columns := range regexp.MustCompile(`INTO outlog_parked \([^)]*\)`).FindAllString(string(text), -1) {
			require.Contains(t, columns, "route)", file)
			inserts++
		}
	}
	require.Positive(t, inserts)
}
