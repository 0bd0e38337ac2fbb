package headquarters

import (
	"errors"
	"maps"
	"slices"
	"sync"
	"time"
)

// failuresShown is how many requests of a site must fail in a row before that is reported. A
// node reconciles after each conflict, so a healthy one stays below it.
const failuresShown = 3

var errOutOfStep = errors.New("its events do not continue where its log ends here")

// suspicions holds recent evidence about single sites. Any site can produce it, so it leads to a
// reason but never to an outage. It expires after SilentAfter. The zero value is empty.
type suspicions struct {
	mu       sync.Mutex
	rivals   map[string]suspicion // the sites that get responses from two headquarters
	failures map[string]suspicion // the sites whose requests fail in a row
}

type suspicion struct {
	since, last time.Time
	count       int
	names       []string // of the rivals
	err         error    // of the last failure
}

// noteRivals records which headquarters a site has reported; none ends the doubt.
func (d *suspicions) noteRivals(site string, names []string) {
	d.note(&d.rivals, site, len(names) > 0, suspicion{names: names})
}

// noteFailure records why a site's events were not stored; nil ends the doubt.
func (d *suspicions) noteFailure(site string, err error) {
	d.note(&d.failures, site, err != nil, suspicion{err: err})
}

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

// current returns the sites with at least this many entries in a row, by name, and the doubt
// about the first.
func (d *suspicions) current(in *map[string]suspicion, atLeast int) (sites []string, first suspicion) {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(*in, func(_ string, x suspicion) bool { return time.Since(x.last) > SilentAfter })
	sites = slices.DeleteFunc(slices.Sorted(maps.Keys(*in)), func(site string) bool { return (*in)[site].count < atLeast })
	if len(sites) > 0 {
		first = (*in)[sites[0]]
	}
	return sites, first
}
