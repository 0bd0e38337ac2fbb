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
	// A target with more than feedLines attempts in a feedPeriod gets one sum for each period.
	feedLines  = 10
	feedPeriod = time.Second
	// probePeriod is how often the probes of a target that backs off are shown, while they fail alike.
	probePeriod = 5 * time.Second
)

// Feed logs deliveries for a person at a terminal. It is safe for concurrent use.
type Feed struct {
	log *slog.Logger

	mu      sync.Mutex
	targets map[string]*tally
	timer   *time.Timer // ends the period; nil while nothing happens
}

// tally is what a Feed knows about one target.
type tally struct {
	attempts int  // in this period
	busy     bool // the last period had too many
	unshown  sum

	probe   string // the status of the last attempt, if that was a probe
	probeAt time.Time
}

type sum struct {
	delivered, failed, dead int64
	lastFailure             dispatch.Attempt
}

// NewFeed returns a feed that writes to log, which must not block.
func NewFeed(log *slog.Logger) *Feed { return &Feed{log: log, targets: map[string]*tally{}} }

// Add shows an attempt, or counts it for the next sum.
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

// repeatsProbe reports whether a probe like this one was shown a moment ago.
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

// Flush shows the sums of the current period.
func (f *Feed) Flush() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.showSums()
}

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

// describe returns the line of an attempt. Like the log, it has no payload and nothing of the response's body.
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
