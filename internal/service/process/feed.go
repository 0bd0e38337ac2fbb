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
	// The feed shows at most maxLinesPerPeriod attempts of a target in each feedPeriod. It summarizes
	// the others in one line.
	feedLines  = 10
	feedPeriod = time.Second
	// repeatedProbeInterval is how often the feed shows a circuit breaker's probes while they keep
	// failing with the same status.
	probePeriod = 5 * time.Second
)

// Feed logs deliveries for a person at a terminal. It is safe for concurrent use.
type Feed struct {
	log *slog.Logger

	mu      sync.Mutex
	targets map[string]*tally
	timer   *time.Timer // It ends the current period, and is nil while the feed is idle.
}

// targetActivity is a Feed's state for one target.
type tally struct {
	attempts int
	busy     bool // The previous period had too many attempts, so this period shows only a summary.
	unshown  sum

	probe   string // It is empty unless the last attempt was a probe.
	probeAt time.Time
}

// attemptSummary counts the attempts that did not get a line of their own.
type sum struct {
	delivered, failed, dead int64
	lastFailure             dispatch.Attempt
}

// NewFeed returns a feed that writes to log, which must not block.
func NewFeed(log *slog.Logger) *Feed { return &Feed{log: log, targets: map[string]*tally{}} }

// Add shows an attempt, or counts it for the next summary.
func (f *Feed) Add(target string, a dispatch.Attempt) {
	f.mu.Lock()
	defer f.mu.Unlock()

	t := f.targets[target]
	if t == nil {
		t = &tally{}
		f.targets[target] = t
	}
	if t.repeatsProbe(a) {
		return
	}

	if f.timer == nil {
		f.timer = time.AfterFunc(feedPeriod, f.endPeriod)
	}

	t.attempts++
	switch {
	case t.busy || t.attempts > feedLines:
		t.unshown.add(a)
	case a.OK():
		f.log.Info(describe(target, a))
	case a.Dead:
		f.log.Error(describe(target, a))
	default:
		f.log.Warn(describe(target, a))
	}
}

// suppressProbe reports whether to hide an attempt, because it is a probe with the same status as a
// probe that was just shown. It remembers each probe that it lets through.
func (t *tally) repeatsProbe(a dispatch.Attempt) bool {
	if !a.Probing || a.Dead {
		t.probe = ""
		return false
	}
	if a.Status == t.probe && time.Since(t.probeAt) < probePeriod {
		return true
	}

	t.probe = a.Status
	t.probeAt = time.Now()
	return false
}

func (s *sum) add(a dispatch.Attempt) {
	if a.OK() {
		s.delivered++
		return
	}

	s.lastFailure = a
	if a.Dead {
		s.dead++
	} else {
		s.failed++
	}
}

// endPeriod shows the summaries and resets the counts. The timer keeps running only while a target
// is busy.
func (f *Feed) endPeriod() {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.showSums()
	f.timer = nil
	for _, t := range f.targets {
		t.busy = t.attempts > feedLines
		t.attempts = 0
		if t.busy && f.timer == nil {
			f.timer = time.AfterFunc(feedPeriod, f.endPeriod)
		}
	}
}

// Flush shows the summaries of the current period.
func (f *Feed) Flush() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.showSums()
}

// showSummaries logs and resets each target's summary. The caller holds f.mu.
func (f *Feed) showSums() {
	for _, target := range slices.Sorted(maps.Keys(f.targets)) {
		s := f.targets[target].unshown
		f.targets[target].unshown = sum{}

		text := fmt.Sprintf("… → %s %s delivered", human.Printable(target), human.Number(s.delivered))
		failures := fmt.Sprintf("%s, %s failed, %s dead; last: %s", text, human.Number(s.failed), human.Number(s.dead), describe(target, s.lastFailure))
		switch {
		case s.dead > 0:
			f.log.Error(failures)
		case s.failed > 0:
			f.log.Warn(failures)
		case s.delivered > 0:
			f.log.Info(text)
		}
	}
}

// describeAttempt formats an attempt as one line. Like all log output, the line includes neither
// the payload nor the response body.
func describe(target string, a dispatch.Attempt) string {
	aggregate := human.Printable(a.Aggregate.Type + "/" + a.Aggregate.ID)
	route := fmt.Sprintf("%s %s → %s", human.Printable(a.Type), aggregate, human.Printable(target))
	if a.OK() {
		status := "ok"
		if a.Code != 0 {
			status = strconv.Itoa(a.Code)
		}
		return fmt.Sprintf("%s %s %d ms", route, status, a.Duration.Milliseconds())
	}

	next := "next attempt in " + human.Duration(a.Next)
	switch {
	case a.Dead:
		next = "dead until `outlog retry`"
	case a.Verdict == dispatch.Gone:
		next = "paused until `outlog resume`"
	case a.Next < time.Second:
		next = fmt.Sprintf("next attempt in %d ms", a.Next.Milliseconds())
	}
	return fmt.Sprintf("%s %s; %s", route, human.Printable(retry.FirstLine(a.Status)), next)
}
