package health

import "time"

// Trend says whether a backlog is shrinking. It appears only in messages, and affects no level.
type Trend int

// The trend is unknown until there are two samples that are minTrendPeriod apart.
const (
	unknown Trend = iota
	catchingUp
	notCatchingUp
)

// A backlog is compared with a sample that is at least minTrendPeriod old. A new sample is kept
// every trendSampleInterval.
const (
	trendFrom = 10 * time.Second
	trendOver = 2 * time.Minute
)

// backlogSample is the size of a backlog at one time.
type backlogSample struct {
	at  time.Time
	due int64
}

// trendTracker keeps two earlier samples of one backlog.
type counts struct{ older, newer backlogSample }

// add records a sample, and returns the trend since the older of the kept samples.
func (c *counts) add(sample backlogSample) Trend {
	if c.older.at.IsZero() {
		c.older = sample
		c.newer = sample
	} else if sample.at.Sub(c.newer.at) >= trendOver {
		c.older = c.newer
		c.newer = sample
	}

	switch {
	case sample.at.Sub(c.older.at) < trendFrom:
		return unknown
	case sample.due < c.older.due:
		return catchingUp
	}
	return notCatchingUp
}

// trendTrackers has a tracker for each consumer whose delay is near its MaxDelay, by name.
type trends map[string]*counts

// update sets the Trend of each unpaused consumer that is near its MaxDelay. It returns the trackers
// for the next check, without those of all other consumers.
func (t trends) follow(f *Facts) trends {
	next := trends{}
	for i := range f.Consumers {
		c := &f.Consumers[i]
		if !c.nearLimit() || c.Paused {
			continue
		}

		tracker := t[c.Name]
		if tracker == nil {
			tracker = &counts{}
		}
		c.Trend = tracker.add(backlogSample{at: f.Now, due: c.Waits.Due})
		next[c.Name] = tracker
	}
	return next
}

// isNearMaxDelay reports whether the target's delay is at least half of its MaxDelay.
func (c *ConsumerFacts) nearLimit() bool {
	return c.MaxDelay > 0 && c.Waits.Delay.Age >= c.MaxDelay/2
}
