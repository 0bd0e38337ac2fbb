package health

import "time"

// Trend says whether a backlog is shrinking. It appears only in messages, and affects no level.
type Trend int

// The trend is unknown until there are two samples that are minTrendPeriod apart.
const (
	trendUnknown Trend = iota
	catchingUp
	notCatchingUp
	growing
)

// A backlog is compared with a sample that is at least minTrendPeriod old. A new sample is kept
// every trendSampleInterval.
const (
	minTrendPeriod      = 10 * time.Second
	trendSampleInterval = 2 * time.Minute
)

// backlogSample is the size of a backlog at one time.
type backlogSample struct {
	at   time.Time
	size int64
}

// trendTracker keeps two earlier samples of one backlog.
type trendTracker struct{ older, newer backlogSample }

// add records the current size of a backlog, and returns whether the backlog is shrinking. It
// compares with a sample from two to four minutes ago, or at first with the earliest sample.
func (t *trendTracker) add(sample backlogSample) Trend {
	if t.older.at.IsZero() {
		t.older = sample
		t.newer = sample
	} else if sample.at.Sub(t.newer.at) >= trendSampleInterval {
		t.older = t.newer
		t.newer = sample
	}

	switch {
	case sample.at.Sub(t.older.at) < minTrendPeriod:
		return trendUnknown
	case sample.size < t.older.size:
		return catchingUp
	case sample.size > t.older.size:
		return growing
	}
	return notCatchingUp
}

// trendTrackers has a tracker for each consumer whose delay is near its MaxDelay, or that lacks slots, by name.
type trendTrackers map[string]*trendTracker

// update works out whether each consumer that is nearly late or lacks slots is catching up, and sets its
// Trend. It returns the trackers of those consumers for the next check, and drops all others.
func (t trendTrackers) update(facts *Facts) trendTrackers {
	next := trendTrackers{}
	for i := range facts.Consumers {
		c := &facts.Consumers[i]
		if !c.needsTrend() || c.Paused {
			continue
		}

		tracker := t[c.Name]
		if tracker == nil {
			tracker = &trendTracker{}
		}
		c.Trend = tracker.add(backlogSample{at: facts.Now, size: c.Pending.Due})
		next[c.Name] = tracker
	}
	return next
}

func (c *ConsumerFacts) needsTrend() bool { return c.isNearMaxDelay() || c.lacksSlots() }

// isNearMaxDelay reports whether the target's delay is at least half of its MaxDelay.
func (c *ConsumerFacts) isNearMaxDelay() bool {
	return c.MaxDelay > 0 && c.Pending.Delay.Age >= c.MaxDelay/2
}
