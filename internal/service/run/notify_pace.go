package run

import (
	"time"

	"outlog/internal/admin"
)

const (
	troubleLasts = 10 * time.Second // before an alarm is sent
	wellLasts    = time.Minute      // without trouble, before the all-clear is sent

	// Up to burst messages go out without delay; after that, one per messageEvery.
	burst        = 10
	messageEvery = time.Hour

	// A failed message is retried after firstRetry, doubling up to lastRetry.
	firstRetry = 10 * time.Second
	lastRetry  = 10 * time.Minute
)

// pace decides when a summary is sent.
type pace struct {
	told     string    // summary of the last message that was sent
	untold   time.Time // first check that found trouble other than told; zero if there is none
	trouble  time.Time // last check that found any trouble
	refilled time.Time // when a full burst of messages is allowed again
	retryAt  time.Time
	retryIn  time.Duration
}

// newPace resumes after a restart, when trouble may take a while to show again.
func newPace(told string, now time.Time) *pace {
	p := &pace{told: told}
	if told != admin.Well {
		p.trouble = now
	}
	return p
}

// due reports whether the summary of the current check should be sent now. Only the current
// summary is ever sent, so an alarm that is still unsent at recovery is dropped.
func (p *pace) due(now time.Time, summary string) bool {
	if summary == admin.Well {
		if now.Sub(p.trouble) < wellLasts {
			return false
		}
		p.untold = time.Time{}
		return p.told != admin.Well && p.allowed(now)
	}
	p.trouble = now
	switch {
	case summary == p.told:
		p.untold = time.Time{}
		return false
	case p.untold.IsZero():
		p.untold = now
	}
	return now.Sub(p.untold) >= troubleLasts && p.allowed(now)
}

// allowed reports whether neither the rate limit nor a failed attempt holds a message back.
func (p *pace) allowed(now time.Time) bool {
	return !now.Before(p.retryAt) && !p.refilled.After(now.Add((burst-1)*messageEvery))
}

// tried records an attempt to send a summary.
func (p *pace) tried(now time.Time, summary string, sent bool) {
	if !sent {
		p.retryIn = min(max(2*p.retryIn, firstRetry), lastRetry)
		p.retryAt = now.Add(p.retryIn)
		return
	}
	if p.refilled.Before(now) {
		p.refilled = now
	}
	p.told, p.untold, p.retryIn, p.refilled = summary, time.Time{}, 0, p.refilled.Add(messageEvery)
}
