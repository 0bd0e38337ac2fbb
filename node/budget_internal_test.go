package node

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestBudgetLevels: with 1600 MiB, 100 are the reserve, and 160 before that are
// the time to warn.
func TestBudgetLevels(t *testing.T) {
	const m = 1 << 20
	b := &budget{limit: 1600 * m}
	for _, c := range []struct {
		used, free int64
		before     budgetLevel
		want       budgetLevel
		text       string
	}{
		{0, -1, budgetFine, budgetFine, "0 of 1600 MiB are used"},
		{1340 * m, 5000 * m, budgetFine, budgetFine, "1340 of 1600 MiB are used"},
		{1341 * m, 5000 * m, budgetFine, budgetNarrow, "1341 of 1600 MiB are used"},
		{1499 * m, 5000 * m, budgetFine, budgetNarrow, "1499 of 1600 MiB are used"},
		{1500 * m, 5000 * m, budgetNarrow, budgetSpent, "1500 of 1600 MiB are used"},
		{1480 * m, 5000 * m, budgetSpent, budgetSpent, "1480 of 1600 MiB are used"}, // not at once again
		{1474 * m, 5000 * m, budgetSpent, budgetNarrow, "1474 of 1600 MiB are used"},
		{900 * m, 5000 * m, budgetSpent, budgetFine, "900 of 1600 MiB are used"},
		{900 * m, 259 * m, budgetFine, budgetNarrow, "the file system has 259 MiB free, 100 MiB are kept in reserve"},
		{900 * m, 100 * m, budgetFine, budgetSpent, "the file system has 100 MiB free, 100 MiB are kept in reserve"},
	} {
		require.Equal(t, budgetState{level: c.want, text: c.text}, b.stateFor(c.used, c.free, c.before), "%d used, %d free", c.used/m, c.free/m)
	}
}
