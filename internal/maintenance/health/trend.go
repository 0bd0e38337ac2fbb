package health

import "time"

// Trend says whether a backlog shrinks. It is only put into words.
type Trend int

// The trends. It is unknown until the backlog has been counted twice, trendFrom apart.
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

// trends has the counts of each consumer that is near its limit.
type trends map[string]*counts

// follow sets the trend of each such consumer, and returns the counts for the next check.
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

// nearLimit reports whether the delay is at least half of the target's limit.
func (c *ConsumerFacts) nearLimit() bool { return c.MaxDelay > 0 && c.Waits.Delay.Age >= c.MaxDelay/2 }
