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
const failuresShown = 3

var errOutOfStep = errors.New("its events do not follow the last event that headquarters has from it")

// problemTracker remembers the recent problems of individual sites. Any site can cause them, so
// they lead to a warning but never to an outage. An entry expires after SilentAfter. The zero
// value is ready to use.
type suspicions struct {
	mu       sync.Mutex
	rivals   map[string]suspicion // These sites get responses from two headquarters.
	failures map[string]suspicion // The latest requests of these sites have failed.
}

// siteProblem is a problem that consecutive requests of a site have shown.
type suspicion struct {
	since, last time.Time
	count       int
	names       []string
	err         error
}

// recordRivals records the two headquarters that respond to a site. An empty list clears the
// problem.
func (d *suspicions) noteRivals(site string, names []string) {
	d.note(&d.rivals, site, len(names) > 0, suspicion{names: names})
}

// recordFailure records why a site's events were not stored. A nil error clears the problem.
func (d *suspicions) noteFailure(site string, err error) {
	d.note(&d.failures, site, err != nil, suspicion{err: err})
}

// record counts another occurrence of a site's problem in bySite, which is one of the tracker's
// maps. If isPresent is false, it removes the site's entry instead.
func (d *suspicions) note(in *map[string]suspicion, site string, holds bool, next suspicion) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if !holds {
		delete(*in, site)
		return
	}
	if *in == nil {
		*in = map[string]suspicion{}
	}

	next.last, next.since = time.Now(), time.Now()
	if before, ok := (*in)[site]; ok {
		next.since, next.count = before.since, before.count
	}
	next.count++
	(*in)[site] = next
}

// affectedSites returns the sorted names of the sites whose problem has occurred at least
// minCount times in a row, and the problem of the first site. It also removes expired entries.
func (d *suspicions) current(in *map[string]suspicion, atLeast int) (sites []string, first suspicion) {
	d.mu.Lock()
	defer d.mu.Unlock()

	maps.DeleteFunc(*in, func(_ string, x suspicion) bool { return time.Since(x.last) > SilentAfter })
	sites = slices.DeleteFunc(slices.Sorted(maps.Keys(*in)), func(site string) bool {
		return (*in)[site].count < atLeast
	})
	if len(sites) > 0 {
		first = (*in)[sites[0]]
	}
	return sites, first
}
