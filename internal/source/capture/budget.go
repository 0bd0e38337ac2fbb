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

// refillCredit divides the income of a time among the tables.
func refillCredit(tables []*table, elapsed time.Duration) {
	income := elapsed / cpuShareDivisor
	for i, t := range slices.SortedFunc(slices.Values(tables), func(a, b *table) int { return cmp.Compare(b.credit, a.credit) }) {
		paid := min(maxCredit-t.credit, income/time.Duration(len(tables)-i))
		t.credit += paid
		income -= paid
	}
}

// timeUntilCredit returns the minimum time until the table has enough credit to begin a scan.
func (t *table) timeUntilCredit() time.Duration { return max(0, -t.credit*cpuShareDivisor) }

// EstimateDelays estimates the time from a commit until its event is in the log. idle applies if
// the file was idle before the commit, and busy is the worst case under constant writes. scanCost
// is the cost of scanning this table, and fileCost the cost of scanning all tables of its file.
func Delays(scanCost, fileCost time.Duration, tables int) (idle, busy time.Duration) {
	return debounceDelay + scanCost, max(debounceDelay, (cpuShareDivisor-1)*min(fileCost, scanCost*time.Duration(tables))) + 2*scanCost
}
