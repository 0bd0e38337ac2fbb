package health

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/engine/delivery"
	"outlog/internal/health/rules"
)

// Watch keeps the state of a node's health checks. The zero value is ready to use, and it is safe
// for concurrent use. The public API exposes it through node.Node.Watch.
type Watch struct {
	mu        sync.Mutex
	limits    func(name string) Limit
	reporters []Reporter
	counts    delivery.CountCache // has its own lock

	state rules.State
	// checkedAt is the time of the last regular check, or of the start.
	checkedAt time.Time
	// uptime is the sum of the times between this process's regular checks.
	uptime time.Duration
	// earlierResponses is the count of responses from headquarters that a saved incident has
	// recorded. This process counts on from there, so that a restart does not look like a success.
	earlierResponses int64
	// openEntries are the incidents that are open in the history.
	openEntries []Incident
	save        saveState

	// lastCompleteReasons are the reasons of the last complete check, except those of
	// alwaysCheckedStages. An incomplete check repeats them.
	lastCompleteReasons []Reason
	trends              trendTrackers
	// loggedReasons are the reasons that Log has reported, and that have not ended yet.
	loggedReasons map[reasonID]Reason

	runError          error // See SetRunError.
	applicationFailed bool  // See MarkApplicationFailed.

	latest Check
	// published is closed by the next Publish. It is nil unless a caller of Next is waiting.
	published chan struct{}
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
func AllowsHeartbeat(c Check) bool {
	return c.state.AllowsHeartbeat() &&
		WorstLevel(c.Reasons) < Critical &&
		!slices.ContainsFunc(c.Reasons, NotifyRetrying.Is)
}

// CountCacheOf returns the cache that a node's health checks and metrics share.
func CountCacheOf(w *Watch) *delivery.CountCache { return &w.counts }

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

	w.state = w.state.AfterStart()

	// The count of responses from headquarters restarts at zero in each process. Continue from the
	// saved count, because any change would look like a success and end the link's incident.
	upstreamIncident := w.state.Incidents[rules.IncidentKey(LinkStage, rules.FlowTopic)]
	w.earlierResponses = upstreamIncident.Successes

	w.openEntries = open
	w.checkedAt = now
	w.uptime = 0
	w.latest = Check{At: now}
}

// End ends the regular checks. It counts as a clean stop, unless the application has failed.
func (w *Watch) End() {
	w.mu.Lock()
	defer w.mu.Unlock()

	if !w.applicationFailed {
		w.state = w.state.AfterStableRun()
	}
	w.latest = Check{}
}

// MarkApplicationFailed records that the process is about to stop because its application has
// failed. That stop then counts towards a crash loop, as a kill would.
func MarkApplicationFailed(w *Watch) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.applicationFailed = true
}

// IsCrashAlarmPending reports whether the process is in a crash loop for which no alarm was sent
// yet.
func IsCrashAlarmPending(w *Watch) bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	crashIncident := rules.IncidentKey(ProcessStage, CrashLoop.cause.Topic)
	_, wasNotified := w.state.Notified[crashIncident]
	return w.state.IsCrashLooping() && !wasNotified
}

// DatedReasons returns the reasons to report for the facts and the reporters' reasons, each with
// the time at which it began. It advances no timer, so it can be called at any time.
func (w *Watch) DatedReasons(facts Facts, otherReasons []Reason) []Reason {
	w.mu.Lock()
	defer w.mu.Unlock()

	observed := w.observe(&facts, otherReasons)
	return observed.reasonsToReport(w.state.Advance(observed.CheckResult), &facts)
}

// Update applies a regular check to the state of the rules. It returns the incidents that have
// begun or ended, and queues them for the history. The caller must then call Publish.
func (w *Watch) Update(facts Facts, otherReasons []Reason) []Change {
	w.mu.Lock()
	defer w.mu.Unlock()

	elapsed := facts.Now.Sub(w.checkedAt)
	w.checkedAt = facts.Now
	w.uptime += elapsed
	if w.uptime >= rules.SettleTime {
		w.state = w.state.AfterStableRun() // The process has run long enough to end a crash loop.
	}

	observed := w.observe(&facts, otherReasons)
	observed.Elapsed = elapsed
	w.state = w.state.Advance(observed.CheckResult)

	// Advance has updated the counts of the reported incidents. Do the same for the copy that is saved.
	w.save.notified = w.state.WithLoweredCounts(w.save.notified)

	changes := w.updateOpenEntries(observed.reasonsToReport(w.state, &facts), facts.Now)
	for _, c := range changes {
		w.save.enqueue(c.store)
	}
	return changes
}

// observe finds the problems in what a health check has read, with the help of earlier checks. If
// this check could not read everything, the last complete check's problems are repeated, except for
// the stages that every check covers. The caller holds w.mu.
func (w *Watch) observe(facts *Facts, otherReasons []Reason) observation {
	facts.Upstream.Responses += w.earlierResponses // A restart must not change the count.
	if !facts.isComplete() {
		observed := facts.observe(otherReasons, w.state)
		observed.reasons = append(observed.reasons, w.lastCompleteReasons...)
		return observed
	}

	w.trends = w.trends.update(facts)
	observed := facts.observe(otherReasons, w.state)
	w.lastCompleteReasons = slices.DeleteFunc(slices.Clone(observed.reasons), func(r Reason) bool {
		return slices.Contains(alwaysCheckedStages, r.Component)
	})
	return observed
}

// Publish stores the result of a regular check, and wakes the callers of Next.
func (w *Watch) Publish(now time.Time, reasons []Reason) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.latest = Check{
		At:        now,
		Reasons:   reasons,
		Incidents: slices.Clone(w.openEntries),
		state:     w.state,
	}
	if w.published != nil {
		close(w.published)
		w.published = nil
	}
}

// Next waits for the next regular check. It returns false if ctx ends first, or if the checks have
// ended.
func (w *Watch) Next(ctx context.Context) (Check, bool) {
	w.mu.Lock()
	if w.published == nil {
		w.published = make(chan struct{})
	}
	published := w.published
	w.mu.Unlock()

	select {
	case <-published:
	case <-ctx.Done():
		return Check{}, false
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	return w.latest, !w.latest.At.IsZero() // End clears w.latest.
}

// SetRunError records the error with which the node has stopped. Only a restart helps then.
func SetRunError(w *Watch, err error) {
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
		heldFor := min(w.latest.state.Timers[r.timerKey()].HeldFor, w.uptime)
		if r.kind != nil && r.kind.meansHung && heldFor >= HungAfter {
			return r.String()
		}
	}
	return ""
}

// Log logs each reason that is new or more urgent since the last call, and each that has ended.
func (w *Watch) Log(log *slog.Logger, now time.Time, reasons []Reason) {
	reasons = slices.DeleteFunc(slices.Clone(reasons), func(r Reason) bool {
		return r.kind != nil && r.kind.isRoutine
	})
	current := map[reasonID]Reason{}
	for _, r := range reasons {
		current[r.id()] = r
	}

	w.mu.Lock()
	previous := w.loggedReasons
	w.loggedReasons = current
	w.mu.Unlock()

	for _, r := range reasons {
		earlier, wasLogged := previous[r.id()]
		if !wasLogged || r.Level() > earlier.Level() {
			logReasonFound(log, r)
		}
	}

	for id, r := range previous {
		latest, isPresent := current[id]
		isNoLongerCritical := r.NotReady && !latest.NotReady
		hasEnded := !isPresent || isNoLongerCritical

		// While the stage is shown as not recovered, it is too early to log an end.
		_, isUnrecovered := current[reasonID{component: id.component, symptom: SymptomNotRecovered}]
		if hasEnded && !isUnrecovered {
			logReasonEnded(log, r, now)
		}
	}
}

func logReasonFound(log *slog.Logger, r Reason) {
	attrs := []any{"reason", ShortenConsumerPrefix(r.Component, r.String()), "advice", r.Advice, "not_ready", r.NotReady}
	if r.Severity == Problem {
		log.Error("problem detected", attrs...)
	} else {
		log.Warn("problem detected", attrs...)
	}
}

func logReasonEnded(log *slog.Logger, r Reason, now time.Time) {
	attrs := []any{"reason", ShortenConsumerPrefix(r.Component, r.String())}
	if r.Since != nil {
		attrs = append(attrs, "after", now.Sub(*r.Since).Round(time.Second))
	}
	log.Info("problem ended", attrs...)
}
