package process

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/retry"
	"outlog/internal/engine/dispatch"
)

const (
	// The feed shows at most maxLinesPerPeriod attempts of a target in each feedPeriod. It
	// summarizes the others in one line.
	maxLinesPerPeriod = 10
	feedPeriod        = time.Second
	// repeatedProbeInterval is how often the feed shows a circuit breaker's probes while they keep
	// failing with the same status.
	repeatedProbeInterval = 5 * time.Second
)

// Feed logs deliveries for a person at a terminal. It is safe for concurrent use.
type Feed struct {
	log *slog.Logger

	mu      sync.Mutex
	targets map[string]*targetActivity
	timer   *time.Timer // It ends the current period, and is nil while the feed is idle.
}

// targetActivity is a Feed's state for one target.
type targetActivity struct {
	attemptsInPeriod int
	isBusy           bool // The previous period had too many attempts, so this period shows only a summary.
	summary          attemptSummary

	probeStatus  string // empty unless the last attempt was a probe
	probeShownAt time.Time
}

// attemptSummary counts the attempts that did not get a line of their own.
type attemptSummary struct {
	delivered, failed, dead int64
	lastFailure             dispatch.Attempt
}

// NewFeed returns a feed that writes to log, which must not block.
func NewFeed(log *slog.Logger) *Feed { return &Feed{log: log, targets: map[string]*targetActivity{}} }

// Add logs a delivery attempt as one line. If the target has too many attempts for a person to
// read, Add only counts the attempt for the summary line that appears each second.
func (f *Feed) Add(target string, attempt dispatch.Attempt) {
	f.mu.Lock()
	defer f.mu.Unlock()

	activity := f.targets[target]
	if activity == nil {
		activity = &targetActivity{}
		f.targets[target] = activity
	}
	if activity.suppressProbe(attempt) {
		return
	}

	if f.timer == nil {
		f.timer = time.AfterFunc(feedPeriod, f.endPeriod)
	}

	activity.attemptsInPeriod++
	switch {
	case activity.isBusy || activity.attemptsInPeriod > maxLinesPerPeriod:
		activity.summary.add(attempt)
	case attempt.OK():
		f.log.Info(describeAttempt(target, attempt))
	case attempt.Dead:
		f.log.Error(describeAttempt(target, attempt))
	default:
		f.log.Warn(describeAttempt(target, attempt))
	}
}

// suppressProbe reports whether to hide an attempt, so that a receiver that is down does not flood
// the terminal. It hides a circuit breaker's probe if one with the same status was shown within
// repeatedProbeInterval. It remembers each probe that it lets through.
func (t *targetActivity) suppressProbe(attempt dispatch.Attempt) bool {
	if !attempt.Probing || attempt.Dead {
		t.probeStatus = ""
		return false
	}
	if attempt.Status == t.probeStatus && time.Since(t.probeShownAt) < repeatedProbeInterval {
		return true
	}

	t.probeStatus = attempt.Status
	t.probeShownAt = time.Now()
	return false
}

func (s *attemptSummary) add(attempt dispatch.Attempt) {
	if attempt.OK() {
		s.delivered++
		return
	}

	s.lastFailure = attempt
	if attempt.Dead {
		s.dead++
	} else {
		s.failed++
	}
}

// endPeriod ends one second of the feed: it logs a summary of the attempts that got no line of
// their own, and resets the counts. A target with too many attempts is marked as busy, and gets
// only a summary in the next second. If no target is busy, the timer stops until the next Add.
func (f *Feed) endPeriod() {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.showSummaries()
	f.timer = nil
	for _, activity := range f.targets {
		activity.isBusy = activity.attemptsInPeriod > maxLinesPerPeriod
		activity.attemptsInPeriod = 0
		if activity.isBusy && f.timer == nil {
			f.timer = time.AfterFunc(feedPeriod, f.endPeriod)
		}
	}
}

// Flush shows the summaries of the current period.
func (f *Feed) Flush() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.showSummaries()
}

// showSummaries logs and resets each target's summary. The caller holds f.mu.
func (f *Feed) showSummaries() {
	for _, target := range slices.Sorted(maps.Keys(f.targets)) {
		summary := f.targets[target].summary
		f.targets[target].summary = attemptSummary{}

		text := fmt.Sprintf("… → %s %s delivered", human.Printable(target), human.Number(summary.delivered))
		failures := fmt.Sprintf("%s, %s failed, %s dead; last: %s",
			text, human.Number(summary.failed), human.Number(summary.dead), describeAttempt(target, summary.lastFailure))
		switch {
		case summary.dead > 0:
			f.log.Error(failures)
		case summary.failed > 0:
			f.log.Warn(failures)
		case summary.delivered > 0:
			f.log.Info(text)
		}
	}
}

// describeAttempt formats an attempt as one line. Like all log output, the line includes neither
// the payload nor the response body.
func describeAttempt(target string, attempt dispatch.Attempt) string {
	aggregate := human.Printable(attempt.Aggregate.Type + "/" + attempt.Aggregate.ID)
	route := fmt.Sprintf("%s %s → %s", human.Printable(attempt.Type), aggregate, human.Printable(target))
	if attempt.OK() {
		status := "ok"
		if attempt.Code != 0 {
			status = strconv.Itoa(attempt.Code)
		}
		return fmt.Sprintf("%s %s %d ms", route, status, attempt.Duration.Milliseconds())
	}

	next := "next attempt in " + human.Duration(attempt.Next)
	switch {
	case attempt.Dead:
		next = "dead until `outlog retry`"
	case attempt.Verdict == dispatch.Gone:
		next = "paused until `outlog resume`"
	case attempt.Next < time.Second:
		next = fmt.Sprintf("next attempt in %d ms", attempt.Next.Milliseconds())
	}
	return fmt.Sprintf("%s %s; %s", route, human.Printable(retry.FirstLine(attempt.Status)), next)
}
