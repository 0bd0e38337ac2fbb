package run

import (
	"maps"
	"time"

	"outlog/internal/upkeep/health"
)

const (
	// Up to burst rationed messages go out without delay; after that, one per messageEvery.
	burst        = 10
	messageEvery = time.Hour
	// A degraded incident is a repeat if an alarm with its key was sent within repeatsFor.
	repeatsFor = 24 * time.Hour
	// A failed message is retried after firstRetry, doubling up to lastRetry.
	firstRetry = 10 * time.Second
	lastRetry  = 10 * time.Minute
)

// news is what a message is sent for.
type news int

const (
	nothing  news = iota
	allClear      // no incident is left
	update        // an incident has ended, and others remain
	repeat        // trouble has come back
	alarm         // an incident is new; only this is not rationed
)

// pace decides when a message is sent.
type pace struct {
	// standing has the incidents that the recipient knows of, and has not heard the end of.
	standing map[health.Key]openIncident
	alarmed  map[health.Key]time.Time // when each last had an alarm
	refilled time.Time                // when a full burst of messages is allowed again
	retryAt  time.Time
	retryIn  time.Duration
}

type openIncident struct {
	since        time.Time // identifies the incident
	seen         time.Time // the last check at which it was open
	acknowledged time.Time // the last check at which it was, since its alarm
}

// newPace resumes after a start. unwell says that the last message was no all-clear.
func newPace(unwell bool, now time.Time) *pace {
	p := &pace{standing: map[health.Key]openIncident{}, alarmed: map[health.Key]time.Time{}}
	if unwell {
		p.standing[earlier] = openIncident{seen: now}
	}
	return p
}

// earlier stands for the incidents of an earlier process that ended before their all-clear was sent.
var earlier = health.Key{}

// due returns what should be sent after a check. A message describes the present, so an alarm that is
// still unsent when its trouble ends is dropped.
func (p *pace) due(c health.Check) news {
	found := nothing
	for _, i := range c.Incidents {
		found = max(found, p.note(c.At, i))
	}
	for k, s := range p.standing {
		switch {
		case c.At.Sub(s.seen) < health.WellLasts:
		case len(c.Incidents) > 0 && k != earlier:
			found = max(found, update)
		case len(c.Incidents) == 0 && health.LevelOf(c.Reasons) == health.OK && p.allEnded(c.At):
			found = max(found, allClear)
		}
	}
	return found
}

// allows reports whether neither the ration nor a failed attempt holds a message back.
func (p *pace) allows(now time.Time, what news) bool {
	return what != nothing && !now.Before(p.retryAt) && (what == alarm || !p.refilled.After(now.Add((burst-1)*messageEvery)))
}

// note follows an open incident, and returns what it calls for.
func (p *pace) note(now time.Time, i health.Incident) news {
	s, stands := p.standing[i.Key]
	// Trouble that comes back within a minute is the same to the recipient, unless a delivery came between two
	// stalls, or it is critical and lasts.
	lasts := i.Level == health.Critical && now.Sub(i.Since) >= health.WellLasts
	back := i.Kind != health.Stall && now.Sub(s.seen) < health.WellLasts && !lasts
	if stands && (s.since.Equal(i.Since) || back) || i.Notified && !stands {
		if s.seen = now; !stands {
			s.since = i.Since
		}
		if i.Acknowledged {
			s.acknowledged = now
		}
		// After a resume, the target needs time to show whether it works again.
		if p.standing[i.Key] = s; !s.acknowledged.IsZero() && now.Sub(s.acknowledged) >= health.WellLasts && i.Present && i.Level == health.Critical {
			return repeat
		}
		return nothing
	}
	switch at, before := p.alarmed[i.Key]; {
	case !i.Present:
		return nothing
	case i.Level != health.Critical && before && now.Sub(at) < repeatsFor:
		return repeat
	}
	return alarm
}

func (p *pace) allEnded(now time.Time) bool {
	for _, s := range p.standing {
		if now.Sub(s.seen) < health.WellLasts {
			return false
		}
	}
	return true
}

// tried records an attempt to send a message after a check.
func (p *pace) tried(c health.Check, what news, sent bool) {
	if !sent {
		p.retryIn = min(max(2*p.retryIn, firstRetry), lastRetry)
		p.retryAt = c.At.Add(p.retryIn)
		return
	}
	if p.retryIn = 0; what != alarm {
		p.refilled = latest(p.refilled, c.At).Add(messageEvery)
	}
	maps.DeleteFunc(p.standing, func(_ health.Key, s openIncident) bool { return c.At.Sub(s.seen) >= health.WellLasts })
	maps.DeleteFunc(p.alarmed, func(_ health.Key, at time.Time) bool { return c.At.Sub(at) >= repeatsFor })
	for _, i := range c.Incidents {
		if i.Present {
			p.standing[i.Key], p.alarmed[i.Key] = openIncident{since: i.Since, seen: c.At}, c.At
		}
	}
}

func latest(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
