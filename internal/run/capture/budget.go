package capture

import (
	"cmp"
	"slices"
	"time"
)

// Scans are limited to a tenth of a CPU, with one token bucket for each table. A table's credit
// is CPU time, and the table may begin a scan only while its credit is not negative. The scan then
// runs to its end, even if that makes the credit negative. Because the buckets are separate, a
// small table never waits for a large table's credit to recover.
const (
	cpuShareDivisor = 10
	maxCredit       = 200 * time.Millisecond
)

// refillCredit refills the token buckets that limit scans to a tenth of a CPU. A table's credit is
// the CPU time that it may use. The tables share a tenth of elapsed equally, and the fullest
// buckets are refilled first, so that their overflow goes to the other tables.
func refillCredit(tables []*table, elapsed time.Duration) {
	fullestFirst := slices.SortedFunc(slices.Values(tables), func(a, b *table) int {
		return cmp.Compare(b.credit, a.credit)
	})

	remaining := elapsed / cpuShareDivisor
	for i, t := range fullestFirst {
		fairShare := remaining / time.Duration(len(tables)-i)
		refill := min(maxCredit-t.credit, fairShare)
		t.credit += refill
		remaining -= refill
	}
}

// timeUntilCredit returns the minimum time until the table has enough credit to begin a scan.
func (t *table) timeUntilCredit() time.Duration { return max(0, -t.credit*cpuShareDivisor) }

// EstimateDelays estimates the time from a commit until its event is in the log. idle applies if
// the file was idle before the commit, and busy is the worst case under constant writes. scanCost
// is the cost of scanning this table, and fileCost the cost of scanning all tables of its file.
func EstimateDelays(scanCost, fileCost time.Duration, tables int) (idle, busy time.Duration) {
	// Scans may use a tenth of a CPU, so a round of scans is followed by nine times as much waiting.
	// The tables get equal shares, so no other table counts for more than this one.
	roundCost := min(fileCost, scanCost*time.Duration(tables))
	waitForCredit := (cpuShareDivisor - 1) * roundCost

	idle = debounceDelay + scanCost

	// At worst, the commit just misses one scan, and needs the wait and another scan.
	busy = max(debounceDelay, waitForCredit) + 2*scanCost
	return idle, busy
}
