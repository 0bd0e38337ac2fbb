package health

import (
	"fmt"
	"time"

	"outlog/internal/base/human"
)

// DefaultMaxDelay is how old a target's oldest undelivered event may be, unless max_delay is set.
const DefaultMaxDelay = 15 * time.Minute

// Trend says whether a backlog shrinks.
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

// nearLimit reports whether the delay is at least half of the target's limit.
func (c *ConsumerFacts) nearLimit() bool { return c.MaxDelay > 0 && c.Waits.Delay.Age >= c.MaxDelay/2 }

// behind reports a target whose oldest undelivered event is older than its limit, unless it is paused or stalled.
func (l *reasons) behind(c *ConsumerFacts) {
	part, delay := Component(c.Name), c.Waits.Delay
	if c.MaxDelay == 0 || delay.Age <= c.MaxDelay || c.Paused || l.stops(part) {
		return
	}
	cause, advice := c.whyLate()
	trend := [...]string{catchingUp: " and is catching up", notCatchingUp: " and is not catching up"}[c.Trend]
	l.add(part, Behind, Problem, time.Time{}, fmt.Sprintf("%s is %s behind%s: %s%s", human.Printable(c.Name), human.Duration(delay.Age), trend, cause, c.waiting()),
		advice+"; if a delay above "+human.Duration(c.MaxDelay)+" is acceptable, raise the target's max_delay")
}

// whyLate returns the cause of a delay, and what to do about it.
func (c *ConsumerFacts) whyLate() (cause, advice string) {
	switch s, delay, last := c.Live, c.Waits.Delay, c.Waits.Progress.Last; {
	case c.Pace > 0:
		return "a limit of its receiver slows it to " + c.PaceText(), "raise the receiver's limit, or send fewer requests with batch, types or when"
	case s.Throttled:
		return "its rate holds events back", "raise its rate, or send fewer requests with batch, types or when"
	case s.NoRoom && s.Running == 0:
		return "no worker is asking for events", "start a worker, or more of them"
	case delay.Error != "":
		return "its oldest event is failing (" + human.Printable(delay.Error) + ")", c.adviceFailing()
	case delay.Postponed:
		return "a worker has postponed its oldest event", "find out what the worker is waiting for"
	case last.Duration > 0:
		return "its last attempt took " + last.Duration.Round(time.Millisecond).String(), "make the receiver faster, or raise the target's concurrency or batch"
	}
	return "no attempt has ended yet", "check that the receiver is working"
}
