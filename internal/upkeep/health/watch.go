package health

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"outlog/internal/base/human"
)

// Watch is what a node remembers from one health check to the next. The zero value is ready, and
// safe for concurrent use.
type Watch struct {
	mu        sync.Mutex
	since     map[key]time.Time // of the reasons at the last check
	logged    map[key]Reason    // and not over yet
	limits    func(name string) Limit
	backlogs  map[string]*counts
	incidents *Incidents // nil unless the node runs
	latest    Check
	next      chan struct{} // closed by the next check, if a caller waits for it
}

// Check is the result of one of a running node's regular checks.
type Check struct {
	At        time.Time
	Reasons   []Reason
	Incidents []Incident // that are open
}

// SetLimits makes f decide how late each consumer may be.
func (w *Watch) SetLimits(f func(name string) Limit) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.limits = f
}

// Limit returns how late a consumer may be.
func (w *Watch) Limit(name string) Limit {
	w.mu.Lock()
	limits := w.limits
	w.mu.Unlock()
	if limits == nil {
		return Limit{}
	}
	return limits(name)
}

// Begin starts the regular checks, with the incidents that an earlier process has left open.
func (w *Watch) Begin(now time.Time, open []Incident) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.incidents, w.latest = NewIncidents(now, open), Check{At: now}
}

// End ends the regular checks.
func (w *Watch) End() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.incidents, w.latest = nil, Check{}
}

// DatedReasons returns the dated reasons for some facts, together with those of other parts.
func (w *Watch) DatedReasons(f Facts, others []Reason) []Reason {
	w.mu.Lock()
	defer w.mu.Unlock()
	backlogs := map[string]*counts{}
	for i := range f.Consumers {
		if c := &f.Consumers[i]; c.nearLimit() && !c.Paused {
			backlogs[c.Name] = cmp.Or(w.backlogs[c.Name], &counts{})
			c.Trend = backlogs[c.Name].add(backlogSample{f.Now, c.Waits.Due})
		}
	}
	w.backlogs = backlogs
	list := append(Evaluate(f), others...)
	if w.incidents != nil {
		list = append(list, w.incidents.Unproven(f.Now, list, f.progress())...)
	}
	return Sort(w.date(f.Now, Sort(list)))
}

// progress returns that of each consumer, by its component.
func (f *Facts) progress() map[string]Progress {
	all := map[string]Progress{}
	for i := range f.Consumers {
		c := &f.Consumers[i]
		all[Component(c.Name)] = Progress{Success: c.lastSuccess(f.Now), stopped: c.Live == nil,
			redriven:     c.Waits.Delay.Redriven || c.Live == nil && c.Parked > 0, // the waits of a stopped target are not read
			Acknowledged: c.Paused && c.PausedReason != GoneReason || c.Waits.Delay.Postponed}
	}
	return all
}

// Update takes the result of a regular check, and returns the incidents that begin and end. Publish must follow.
func (w *Watch) Update(f Facts, list []Reason) []Change {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.incidents.Update(f.Now, list, f.progress())
}

// Publish completes a regular check.
func (w *Watch) Publish(now time.Time, list []Reason) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.latest = (Check{now, list, w.incidents.Open()}); w.next != nil {
		close(w.next)
		w.next = nil
	}
}

// Next waits for the next regular check. It returns false if ctx ends first.
func (w *Watch) Next(ctx context.Context) (Check, bool) {
	w.mu.Lock()
	if w.next == nil {
		w.next = make(chan struct{})
	}
	next := w.next
	w.mu.Unlock()
	select {
	case <-next:
	case <-ctx.Done():
		return Check{}, false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.latest, !w.latest.At.IsZero()
}

// HungAfter is how long a part of outlog must make no progress before the process counts as hung.
const HungAfter = 2 * time.Minute

// Hung returns what has made no progress for HungAfter, or "". A receiver that is down, a full disk
// and a missing file do not count, because a restart does not fix them.
func (w *Watch) Hung(now time.Time) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	if at := w.latest.At; !at.IsZero() && now.Sub(at) >= HungAfter {
		return "no health check has ended for " + human.Duration(now.Sub(at))
	}
	for _, r := range w.latest.Reasons {
		if r.hung && now.Sub(*r.Since) >= HungAfter {
			return r.String()
		}
	}
	return ""
}

// key identifies a reason across health checks.
type key struct{ component, symptom string }

func (r Reason) key() key { return key{r.Component, r.Symptom} }

// date fills in Since where Evaluate did not know it, with the time of the first check that found
// the reason. A warning about failing deliveries keeps its first date while every check finds it,
// so it becomes Lasting even if the failing events change.
func (w *Watch) date(now time.Time, list []Reason) []Reason {
	since := map[key]time.Time{}
	for i := range list {
		r := &list[i]
		first, ok := w.since[r.key()]
		if !ok {
			first = now
		}
		if r.Symptom == Retried && r.Since != nil {
			first = earliest(first, *r.Since)
		}
		since[r.key()] = first
		if r.Since == nil || r.Symptom == Retried {
			r.Since = timeOrNil(first)
		}
	}
	markLasting(now, list)
	w.since = since
	return list
}

// Log writes a line for each reason that is new or has become more urgent, and one for each that is over.
func (w *Watch) Log(log *slog.Logger, now time.Time, list []Reason) {
	logged := map[key]Reason{}
	for _, r := range list {
		logged[r.key()] = r
	}
	w.mu.Lock()
	was := w.logged
	w.logged = logged
	w.mu.Unlock()
	for _, r := range list {
		if before, ok := was[r.key()]; !ok || r.Level() > before.Level() {
			about := []any{"reason", r.String(), "advice", r.Advice, "not_ready", r.NotReady}
			if r.Severity == Problem {
				log.Error("trouble found", about...)
			} else {
				log.Warn("trouble found", about...)
			}
		}
	}
	for k, r := range was {
		_, unproven := logged[key{k.component, Unproven}]
		if after, ok := logged[k]; (!ok || r.NotReady && !after.NotReady) && !unproven {
			log.Info("trouble ended", "reason", r.String(), "after", now.Sub(*r.Since).Round(time.Second))
		}
	}
}
