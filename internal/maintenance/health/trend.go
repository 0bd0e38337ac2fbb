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

// A backlog is compared with a count that is at least trendFrom and usually about trendOver old.
const trendFrom, trendOver = 10 * time.Second, 2 * time.Minute

// backlogSample is a backlog at one time.
type backlogSample struct {
	at  time.Time
	due int64
}

// counts are two counts of one backlog, the older first.
type counts [2]backlogSample

// add notes a count, and returns the trend since the older one.
func (c *counts) add(now backlogSample) Trend {
	if c[0].at.IsZero() {
		*c = counts{now, now}
	} else if now.at.Sub(c[1].at) >= trendOver {
		*c = counts{c[1], now}
	}
	switch {
	case now.at.Sub(c[0].at) < trendFrom:
		return unknown
	case now.due < c[0].due:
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
		next[c.Name] = t[c.Name]
		if next[c.Name] == nil {
			next[c.Name] = &counts{}
		}
		c.Trend = next[c.Name].add(backlogSample{f.Now, c.Waits.Due})
	}
	return next
}

// isNearMaxDelay reports whether the target's delay is at least half of its MaxDelay.
func (c *ConsumerFacts) nearLimit() bool {
	return c.MaxDelay > 0 && c.Waits.Delay.Age >= c.MaxDelay/2
}
