package headquarters

import (
	"errors"
	"maps"
	"slices"
	"sync"
	"time"
)

// failuresBeforeWarning is how many requests of a site must fail in a row to cause a warning. A
// node reconciles after each conflict, so a healthy node stays below this number.
const failuresBeforeWarning = 3

var errSequenceConflict = errors.New("its events do not follow the last event that headquarters has from it")

// problemTracker remembers the recent problems of individual sites. Any site can cause them, so
// they lead to a warning but never to an outage. An entry expires after SilentAfter. The zero
// value is ready to use.
type problemTracker struct {
	mu       sync.Mutex
	rivals   map[string]siteProblem // These sites get responses from two headquarters.
	failures map[string]siteProblem // The latest requests of these sites have failed.
}

// siteProblem is a problem that consecutive requests of a site have shown.
type siteProblem struct {
	since, lastSeenAt time.Time // These are the times of the first and the last such request.
	count             int       // It is the number of such requests.
	rivalNames        []string  // It is set only in problemTracker.rivals.
	lastErr           error     // It is set only in problemTracker.failures.
}

// recordRivals records a site's report that two headquarters respond to its requests, although only
// one should. names identifies the two. An empty list clears the problem.
func (t *problemTracker) recordRivals(site string, names []string) {
	if len(names) == 0 {
		t.forget(&t.rivals, site)
		return
	}
	t.record(&t.rivals, site, siteProblem{rivalNames: names})
}

// recordFailure records why a site's events were not stored.
func (t *problemTracker) recordFailure(site string, err error) {
	t.record(&t.failures, site, siteProblem{lastErr: err})
}

// clearFailure forgets the failed requests of a site.
func (t *problemTracker) clearFailure(site string) {
	t.forget(&t.failures, site)
}

// forget removes a site's problem from bySite, which is one of the tracker's maps.
func (t *problemTracker) forget(bySite *map[string]siteProblem, site string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(*bySite, site)
}

// record counts an occurrence of a site's problem in bySite, which is one of the tracker's maps.
func (t *problemTracker) record(bySite *map[string]siteProblem, site string, problem siteProblem) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if *bySite == nil {
		*bySite = map[string]siteProblem{}
	}

	problem.lastSeenAt, problem.since = time.Now(), time.Now()
	if existing, ok := (*bySite)[site]; ok {
		problem.since, problem.count = existing.since, existing.count
	}
	problem.count++
	(*bySite)[site] = problem
}

// affectedSites returns the sorted names of the sites in bySite whose problem has occurred at least
// minCount times in a row. first is the problem of sites[0]. Problems that have not recurred within
// SilentAfter are deleted from bySite beforehand.
func (t *problemTracker) affectedSites(bySite *map[string]siteProblem, minCount int) (sites []string, first siteProblem) {
	t.mu.Lock()
	defer t.mu.Unlock()

	maps.DeleteFunc(*bySite, func(_ string, p siteProblem) bool { return time.Since(p.lastSeenAt) > SilentAfter })
	sites = slices.DeleteFunc(slices.Sorted(maps.Keys(*bySite)), func(site string) bool {
		return (*bySite)[site].count < minCount
	})
	if len(sites) > 0 {
		first = (*bySite)[sites[0]]
	}
	return sites, first
}
