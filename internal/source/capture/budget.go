package capture

import (
	"cmp"
	"slices"
	"time"
)

// Scans use at most a tenth of a processor over time. Each table has a credit of processor time,
// and begins a scan only while that is not negative. A scan then runs to its end, and may leave a
// debt. The tables share the income equally, and one whose credit is full leaves its share to the
// others. So a small table never waits for a large one's debt.
const (
	cpuShareDivisor = 10 // the time that passes, divided by the income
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

// timeUntilCredit returns the least time until a table may begin a scan.
func (t *table) timeUntilCredit() time.Duration { return max(0, -t.credit*cpuShareDivisor) }

// Delays returns how long after a commit its event is in the log, given what a table's scan costs:
// when the file was idle before, and at most when it is busy. all is the cost for all its tables.
func Delays(scanCost, fileCost time.Duration, tables int) (idle, busy time.Duration) {
	return debounceDelay + scanCost, max(debounceDelay, (cpuShareDivisor-1)*min(fileCost, scanCost*time.Duration(tables))) + 2*scanCost
}
