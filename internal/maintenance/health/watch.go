package health

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/maintenance/health/rules"
)

// Watch holds the state of the rules for a node. The zero value is ready, and safe for concurrent use.
type Watch struct {
	mu        sync.Mutex
	limits    func(name string) Limit
	reporters []Reporter

	state     rules.State
	checkedAt time.Time     // of the last regular check, or of the start
	life      time.Duration // of this process, by the stopwatch
	answers   int64         // of headquarters before the start, as far as an incident has noted them
	entries   []Incident    // that are open in the history
	unsaved   unsaved

	earlier []Reason // what the last complete check found, apart from storage and process
	trends  trends
	logged  map[key]Reason // and not over yet

	runError error // with which the node has stopped
	failed   bool  // the process ends because its application has failed

	latest Check
	next   chan struct{} // closed by the next check, if a caller waits for it
}

// Check is the result of one of a running node's regular checks.
type Check struct {
	At        time.Time
	Reasons   []Reason
	Incidents []Incident // that are open

	state rules.State
}

// Beats reports whether a check allows a heartbeat. While a notification cannot be sent, only the
// heartbeat's silence can tell of it.
func Beats(c Check) bool {
	return c.state.Beats() && LevelOf(c.Reasons) < Critical && !slices.ContainsFunc(c.Reasons, NotifyFails.Is)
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

// Begin starts the regular checks, with the entries that are open in the history.
func (w *Watch) Begin(now time.Time, open []Incident) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.state = w.state.Started()
	w.answers = w.state.Incidents[rules.Key{Stage: LinkStage, Name: string(rules.Flow)}].Done
	w.entries = open
	w.checkedAt, w.life = now, 0
	w.latest = Check{At: now}
}

// End ends the regular checks with a clean stop.
func (w *Watch) End() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.failed {
		w.state = w.state.Survived()
	}
	w.latest = Check{}
}

// EndsInFailure makes the coming stop count like a kill.
func EndsInFailure(w *Watch) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.failed = true
}

// OwesCrashAlarm reports whether the process is in a crash loop of which the recipient has not heard.
func OwesCrashAlarm(w *Watch) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	_, told := w.state.Told[Crashing.Of(ProcessStage, "", "").incident()]
	return w.state.Crashing() && !told
}

// DatedReasons returns the reasons for some facts, together with those of other stages. It advances no timer.
func (w *Watch) DatedReasons(f Facts, others []Reason) []Reason {
	w.mu.Lock()
	defer w.mu.Unlock()
	seen := w.sight(&f, others)
	return seen.show(w.state.Judge(seen.Look), &f)
}

// Update advances the rules by a regular check, and returns the entries that the history gets. Publish must follow.
func (w *Watch) Update(f Facts, others []Reason) []Change {
	w.mu.Lock()
	defer w.mu.Unlock()
	elapsed := f.Now.Sub(w.checkedAt)
	w.checkedAt = f.Now
	w.life += elapsed
	if w.life >= rules.Settle {
		w.state = w.state.Survived()
	}
	seen := w.sight(&f, others)
	seen.Elapsed = elapsed
	w.state = w.state.Judge(seen.Look)
	w.unsaved.heard = w.state.Lowered(w.unsaved.heard)
	changes := w.updateEntries(seen.show(w.state, &f), f.Now)
	for _, c := range changes {
		w.unsaved.add(c.Note)
	}
	return changes
}

// sight is Facts.sight with what the watch remembers. The caller holds w.mu.
func (w *Watch) sight(f *Facts, others []Reason) sighting {
	f.Upstream.Answers += w.answers
	if !f.complete() {
		seen := f.sight(others, w.state)
		seen.reasons = append(seen.reasons, w.earlier...)
		return seen
	}
	w.trends = w.trends.follow(f)
	seen := f.sight(others, w.state)
	w.earlier = slices.DeleteFunc(slices.Clone(seen.reasons), func(r Reason) bool { return slices.Contains(ownStages, r.Component) })
	return seen
}

// Publish completes a regular check.
func (w *Watch) Publish(now time.Time, list []Reason) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.latest = Check{At: now, Reasons: list, Incidents: slices.Clone(w.entries), state: w.state}
	if w.next != nil {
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

// Fail records the error with which the node has stopped. Only a restart helps then.
func Fail(w *Watch, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.runError = err
}

// HungAfter is how long a part of outlog must make no progress before the process counts as hung.
const HungAfter = 2 * time.Minute

// Hung returns what has made no progress for HungAfter, or "". A receiver that is down, a full disk
// and a missing file do not count, because a restart does not fix them.
func (w *Watch) Hung(now time.Time) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.runError != nil {
		return "the node has stopped"
	}
	if at := w.latest.At; !at.IsZero() && now.Sub(at) >= HungAfter {
		return "no health check has ended for " + human.Duration(now.Sub(at))
	}
	for _, r := range w.latest.Reasons {
		held := min(w.latest.state.Timers[r.timer()].Held, w.life) // a timer outlasts a restart
		if r.kind != nil && r.kind.hung && held >= HungAfter {
			return r.String()
		}
	}
	return ""
}

// Log writes a line for each reason that is new or has become more urgent, and one for each that is over.
func (w *Watch) Log(log *slog.Logger, now time.Time, list []Reason) {
	list = slices.DeleteFunc(slices.Clone(list), func(r Reason) bool { return r.kind != nil && r.kind.routine })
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
			about := []any{"reason", ByName(r.Component, r.String()), "advice", r.Advice, "not_ready", r.NotReady}
			if r.Severity == Problem {
				log.Error("trouble found", about...)
			} else {
				log.Warn("trouble found", about...)
			}
		}
	}
	for k, r := range was {
		after, stays := logged[k]
		_, unproven := logged[key{k.component, Unproven}]
		ended := !stays || (r.NotReady && !after.NotReady)
		if !ended || unproven {
			continue
		}
		about := []any{"reason", ByName(r.Component, r.String())}
		if r.Since != nil {
			about = append(about, "after", now.Sub(*r.Since).Round(time.Second))
		}
		log.Info("trouble ended", about...)
	}
}
