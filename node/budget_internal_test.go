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
	b := &diskBudget{limit: 1600 * m}
	for _, c := range []struct {
		used, free int64
		before     budgetLevel
		want       budgetLevel
		text       string
	}{
		{0, -1, budgetOK, budgetOK, "0 of 1600 MiB are used"},
		{1340 * m, 5000 * m, budgetOK, budgetOK, "1340 of 1600 MiB are used"},
		{1341 * m, 5000 * m, budgetOK, budgetLow, "1341 of 1600 MiB are used"},
		{1499 * m, 5000 * m, budgetOK, budgetLow, "1499 of 1600 MiB are used"},
		{1500 * m, 5000 * m, budgetLow, budgetExhausted, "1500 of 1600 MiB are used"},
		{1480 * m, 5000 * m, budgetExhausted, budgetExhausted, "1480 of 1600 MiB are used"}, // not at once again
		{1474 * m, 5000 * m, budgetExhausted, budgetLow, "1474 of 1600 MiB are used"},
		{900 * m, 5000 * m, budgetExhausted, budgetOK, "900 of 1600 MiB are used"},
		{0, 80 * m, budgetOK, budgetOK, "the disk has 80 MiB left, and outlog keeps 5 MiB free"},
		{900 * m, 124 * m, budgetOK, budgetLow, "the disk has 124 MiB left, and outlog keeps 64 MiB free"},
		{900 * m, 60 * m, budgetOK, budgetExhausted, "the disk has 60 MiB left, and outlog keeps 60 MiB free"},
	} {
		disk := platform.Space{Free: c.free, Total: 8000 * m}
		if c.free < 0 {
			disk = platform.Space{}
		}
		got := b.stateFor(c.used, disk, c.before)
		require.Equal(t, c.text, got.description)
		require.Equal(t, c.want, got.level, c.text)
	}
}

func TestBudgetWithoutLimitKeepsOnlyHeadroom(t *testing.T) {
	const m = 1 << 20
	b := &diskBudget{sharesDisk: true}
	for disk, want := range map[platform.Space]budgetLevel{
		{}:                              budgetOK,
		{Free: 65 * m, Total: 8000 * m}: budgetOK,
		{Free: 64 * m, Total: 8000 * m}: budgetExhausted,
		{Free: 11 * m, Total: 160 * m}:  budgetOK,
		{Free: 10 * m, Total: 160 * m}:  budgetExhausted,
	} {
		require.Equal(t, want, b.stateFor(0, disk, budgetOK).level, "%+v", disk)
	}
	require.False(t, b.isLow(t.Context()), "no record is forgotten early")
}
