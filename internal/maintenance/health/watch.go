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

// Watch keeps the state of a node's health checks. The zero value is ready to use, and it is safe for
// concurrent use. Its exported methods are public API, because node.Node.Watch returns it.
type Watch struct {
	mu        sync.Mutex
	limits    func(name string) Limit
	reporters []Reporter

	state rules.State
	// checkedAt is the time of the last regular check, or of the start.
	checkedAt time.Time
	// uptime is the sum of the times between this process's regular checks.
	life time.Duration
	// earlierResponses is the count of responses from headquarters that a saved incident has
	// recorded. This process counts on from there, so that a restart does not look like a success.
	answers int64
	// openEntries are the incidents that are open in the history.
	entries []Incident
	unsaved unsaved

	// lastCompleteReasons are the reasons of the last complete check, except those of
	// alwaysCheckedStages. An incomplete check repeats them.
	earlier []Reason
	trends  trends
	// loggedReasons are the reasons that Log has reported, and that have not ended yet.
	logged map[key]Reason

	runError error // See SetRunError.
	failed   bool  // See MarkApplicationFailed.

	latest Check
	// published is closed by the next Publish. It is nil unless a caller of Next is waiting.
	next chan struct{}
}

// Check is the result of one of a running node's regular checks.
type Check struct {
	At        time.Time
	Reasons   []Reason
	Incidents []Incident // These are the open incidents.

	state rules.State
}

// AllowsHeartbeat reports whether a heartbeat may be sent after a check. The heartbeat also stops
// while notifications fail, because its absence is then the only way to alert an operator.
func Beats(c Check) bool {
	return c.state.Beats() &&
		LevelOf(c.Reasons) < Critical &&
		!slices.ContainsFunc(c.Reasons, NotifyFails.Is)
}

// SetLimits sets the function that returns the Limit of each consumer.
func (w *Watch) SetLimits(f func(name string) Limit) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.limits = f
}

// Limit returns the Limit of a consumer, or the zero value if SetLimits was not called.
func (w *Watch) Limit(name string) Limit {
	w.mu.Lock()
	limits := w.limits
	w.mu.Unlock()

	if limits == nil {
		return Limit{}
	}
	return limits(name)
}

// Begin starts the regular checks. open lists the incidents that are open in the history.
func (w *Watch) Begin(now time.Time, open []Incident) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.state = w.state.Started()
	upstreamIncident := w.state.Incidents[rules.Key{Stage: LinkStage, Name: string(rules.Flow)}]
	w.answers = upstreamIncident.Done
	w.entries = open
	w.checkedAt = now
	w.life = 0
	w.latest = Check{At: now}
}

// End ends the regular checks. It counts as a clean stop, unless the application has failed.
func (w *Watch) End() {
	w.mu.Lock()
	defer w.mu.Unlock()

	if !w.failed {
		w.state = w.state.Survived()
	}
	w.latest = Check{}
}

// MarkApplicationFailed records that the process is about to stop because its application has failed.
// That stop then counts towards a crash loop, as a kill would.
func EndsInFailure(w *Watch) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.failed = true
}

// IsCrashAlarmPending reports whether the process is in a crash loop for which no alarm was sent yet.
func OwesCrashAlarm(w *Watch) bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	crashIncident := rules.Key{Stage: ProcessStage, Name: string(Crashing.cause.Topic)}
	_, wasNotified := w.state.Told[crashIncident]
	return w.state.Crashing() && !wasNotified
}

// DatedReasons returns the reasons to report for the facts and the reporters' reasons, each with the
// time at which it began. It advances no timer, so it can be called at any time.
func (w *Watch) DatedReasons(f Facts, others []Reason) []Reason {
	w.mu.Lock()
	defer w.mu.Unlock()

	seen := w.sight(&f, others)
	return seen.show(w.state.Judge(seen.Look), &f)
}

// Update applies a regular check to the state of the rules. It returns the incidents that have begun
// or ended, and queues them for the history. The caller must then call Publish.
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

// observe calls Facts.observe, and adds what earlier checks have found: the trends of backlogs, and
// the reasons that an incomplete check could not read. The caller holds w.mu.
func (w *Watch) sight(f *Facts, others []Reason) sighting {
	f.Upstream.Answers += w.answers
	if !f.complete() {
		seen := f.sight(others, w.state)
		seen.reasons = append(seen.reasons, w.earlier...)
		return seen
	}

	w.trends = w.trends.follow(f)
	seen := f.sight(others, w.state)
	w.earlier = slices.DeleteFunc(slices.Clone(seen.reasons), func(r Reason) bool {
		return slices.Contains(ownStages, r.Component)
	})
	return seen
}

// Publish stores the result of a regular check, and wakes the callers of Next.
func (w *Watch) Publish(now time.Time, list []Reason) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.latest = Check{
		At:        now,
		Reasons:   list,
		Incidents: slices.Clone(w.entries),
		state:     w.state,
	}
	if w.next != nil {
		close(w.next)
		w.next = nil
	}
}

// Next waits for the next regular check. It returns false if ctx ends first, or if the checks have
// ended.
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

// Hung describes the part of outlog that has made no progress for HungAfter, or returns "". A
// receiver that is down, a full disk and a missing file do not count, because a restart does not
// fix them.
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
		// Timers survive a restart, but only the time in this process counts.
		held := min(w.latest.state.Timers[r.timer()].Held, w.life)
		if r.kind != nil && r.kind.hung && held >= HungAfter {
			return r.String()
		}
	}
	return ""
}

// Log logs each reason that is new or more urgent since the last call, and each that has ended.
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
		earlier, wasLogged := was[r.key()]
		if !wasLogged || r.Level() > earlier.Level() {
			logReasonFound(log, r)
		}
	}

	for k, r := range was {
		latest, isPresent := logged[k]
		isNoLongerCritical := r.NotReady && !latest.NotReady
		hasEnded := !isPresent || isNoLongerCritical

		// While the stage is shown as not recovered, it is too early to log an end.
		_, isUnrecovered := logged[key{component: k.component, symptom: Unproven}]
		if hasEnded && !isUnrecovered {
			logReasonEnded(log, r, now)
		}
	}
}

func logReasonFound(log *slog.Logger, r Reason) {
	attrs := []any{"reason", ByName(r.Component, r.String()), "advice", r.Advice, "not_ready", r.NotReady}
	if r.Severity == Problem {
		log.Error("trouble found", attrs...)
	} else {
		log.Warn("trouble found", attrs...)
	}
}

func logReasonEnded(log *slog.Logger, r Reason, now time.Time) {
	attrs := []any{"reason", ByName(r.Component, r.String())}
	if r.Since != nil {
		attrs = append(attrs, "after", now.Sub(*r.Since).Round(time.Second))
	}
	log.Info("trouble ended", attrs...)
}
