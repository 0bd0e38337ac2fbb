package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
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
		{0, 80 * m, budgetFine, budgetFine, "the disk has 80 MiB left, and outlog keeps 5 MiB free"},
		{900 * m, 124 * m, budgetFine, budgetNarrow, "the disk has 124 MiB left, and outlog keeps 64 MiB free"},
		{900 * m, 60 * m, budgetFine, budgetSpent, "the disk has 60 MiB left, and outlog keeps 60 MiB free"},
	} {
		disk := platform.Space{Free: c.free, Total: 8000 * m}
		if c.free < 0 {
			disk = platform.Space{}
		}
		got := b.stateFor(c.used, disk, c.before)
		require.Equal(t, c.text, got.text)
		require.Equal(t, c.want, got.level, c.text)
	}
}

func TestBudgetWithoutLimitKeepsOnlyHeadroom(t *testing.T) {
	const m = 1 << 20
	b := &budget{sharesDisk: true}
	for disk, want := range map[platform.Space]budgetLevel{
		{}:                              budgetFine,
		{Free: 65 * m, Total: 8000 * m}: budgetFine,
		{Free: 64 * m, Total: 8000 * m}: budgetSpent,
		{Free: 11 * m, Total: 160 * m}:  budgetFine,
		{Free: 10 * m, Total: 160 * m}:  budgetSpent,
	} {
		require.Equal(t, want, b.stateFor(0, disk, budgetFine).level, "%+v", disk)
	}
	require.False(t, b.isNarrow(t.Context()), "no record is forgotten early")
}
