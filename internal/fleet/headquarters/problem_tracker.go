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

// problemTracker remembers which sites currently have one kind of problem. Any site can cause such a
// problem, so it leads to a warning but never to an outage. The zero value is ready to use.
type problemTracker[Detail any] struct {
	mu     sync.Mutex
	bySite map[string]siteProblem[Detail]
}

// siteProblem is a problem that consecutive requests of a site have shown.
type siteProblem[Detail any] struct {
	site              string
	since, lastSeenAt time.Time // These are the times of the first and the last such request.
	count             int       // the number of such requests
	detail            Detail    // It comes from the last such request.
}

// record notes that a request from the site had the problem.
func (t *problemTracker[Detail]) record(site string, detail Detail) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.bySite == nil {
		t.bySite = map[string]siteProblem[Detail]{}
	}

	problem, exists := t.bySite[site]
	if !exists {
		problem = siteProblem[Detail]{site: site, since: time.Now()}
	}
	problem.count++
	problem.lastSeenAt = time.Now()
	problem.detail = detail
	t.bySite[site] = problem
}

func (t *problemTracker[Detail]) clear(site string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.bySite, site)
}

// list returns the problems that have occurred at least minCount times in a row, sorted by site. It
// forgets those that have not recurred within SilentAfter.
func (t *problemTracker[Detail]) list(minCount int) (problems []siteProblem[Detail]) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, site := range slices.Sorted(maps.Keys(t.bySite)) {
		problem := t.bySite[site]
		if time.Since(problem.lastSeenAt) > SilentAfter {
			delete(t.bySite, site)
		} else if problem.count >= minCount {
			problems = append(problems, problem)
		}
	}
	return problems
}
