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
	share     = 10 // the time that passes, divided by the income
	maxCredit = 200 * time.Millisecond
)

// shareTimeBudget divides the income of a time among the tables.
func shareTimeBudget(tables []*table, elapsed time.Duration) {
	income := elapsed / share
	for i, t := range slices.SortedFunc(slices.Values(tables), func(a, b *table) int { return cmp.Compare(b.credit, a.credit) }) {
		paid := min(maxCredit-t.credit, income/time.Duration(len(tables)-i))
		t.credit += paid
		income -= paid
	}
}

// debtTime returns the least time until a table may begin a scan.
func (t *table) debtTime() time.Duration { return max(0, -t.credit*share) }

// Delays returns how long after a commit its event is in the log, given what a table's scan costs:
// when the file was idle before, and at most when it is busy. all is the cost for all its tables.
func Delays(scan, all time.Duration, tables int) (idle, busy time.Duration) {
	return gather + scan, max(gather, (share-1)*min(all, scan*time.Duration(tables))) + 2*scan
}
