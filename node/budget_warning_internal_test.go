package node

import (
	"math/rand/v2"
	"sort"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/health"
	"outlog/internal/health/rules"
)

// diskHealth returns the health level of a node whose log has usedBytes on the given disk.
func diskHealth(budget *diskBudget, disk platform.Space, usedBytes, walBytes int64) health.Level {
	var state budgetState
	if budget != nil {
		state = budget.stateFor(usedBytes, platform.Space{Free: max(disk.Free-walBytes, 0), Total: disk.Total}, budgetOK)
	}

	facts := health.Facts{Disk: diskFacts(budget, state, disk)}
	facts.Database.WAL.Bytes = walBytes
	return health.WorstLevel(health.Evaluate(facts, rules.State{}))
}

func TestRunWarnsWellBeforeImportsStop(t *testing.T) {
	const smallestDisk, largestDisk, mib = 16 << 20, 64 << 40, 1 << 20
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))

	for total := int64(smallestDisk); total <= largestDisk; total += total / 8 {
		for _, maxDisk := range []int64{0, total / 2, 2 * total} {
			budget := &diskBudget{sharesDisk: true, limit: maxDisk}
			usedBytes, walBytes := random.Int64N(total/4), random.Int64N(4*mib)
			freeWhenLevelBegins := func(level health.Level) int64 {
				const step = 64 << 10
				return step * int64(sort.Search(int(total/step), func(i int) bool {
					return diskHealth(budget, platform.Space{Free: int64(i) * step, Total: total}, usedBytes, walBytes) < level
				}))
			}

			notice := freeWhenLevelBegins(health.Degraded) - freeWhenLevelBegins(health.Critical)

			require.GreaterOrEqual(t, notice, min(60*mib, total/20), "disk of %d MiB, max_disk %d MiB", total/mib, maxDisk/mib)
		}
	}
}

func TestProgramWithoutMaxDiskIsWarnedAtFivePercent(t *testing.T) {
	const total = 1000 << 20

	require.Equal(t, health.OK, diskHealth(nil, platform.Space{Free: total / 20, Total: total}, 0, 0))
	require.Equal(t, health.Degraded, diskHealth(nil, platform.Space{Free: total/20 - 1, Total: total}, 0, 0))
}
