package run

import (
	"time"

	"outlog/internal/admin"
)

const (
	troubleLasts = 10 * time.Second // before it is reported
	wellLasts    = time.Minute      // before trouble is over
	// The interval between messages starts at the first value and doubles with each
	// message, up to the second. After two quiet hours it starts over.
	shortestGap = time.Minute
	longestGap  = time.Hour
)

// pace decides when a summary is sent.
type pace struct {
	told    string    // last
	seen    string    // at the last check,
	since   time.Time // since when
	trouble time.Time // last check that found trouble
	last    time.Time // message that was tried
	gap     time.Duration
}

// newPace resumes after a restart, when trouble may take a while to show again.
func newPace(told string, now time.Time) *pace {
	p := &pace{told: told, seen: told, since: now}
	if told != admin.Well {
		p.trouble = now
	}
	return p
}

// due reports whether a summary should be sent now. Trouble is over when none was seen
// for wellLasts.
func (p *pace) due(now time.Time, summary string) bool {
	if summary != admin.Well {
		p.trouble = now
	} else if now.Sub(p.trouble) < wellLasts {
		summary = p.seen
	}
	if summary != p.seen {
		p.seen, p.since = summary, now
	}
	return p.seen != p.told && now.Sub(p.since) >= troubleLasts && now.Sub(p.last) >= p.gap
}

// tried records an attempt to send the latest summary.
func (p *pace) tried(now time.Time, sent bool) {
	if now.Sub(p.last) > 2*longestGap {
		p.gap = 0
	}
	p.gap = min(max(2*p.gap, shortestGap), longestGap)
	if p.last = now; sent {
		p.told = p.seen
	}
}
