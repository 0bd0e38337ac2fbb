package headquarters

import (
	"slices"
	"time"

	"outlog/internal/fleet"
)

// The states of a site. If several apply, the first one here is shown.
const (
	// Moved means that the site was exported for another headquarters.
	Moved = "moved"
	// Revoked means that the site's token was revoked.
	Revoked = "revoked"
	// Rejected means that a node tries to log in with an old token of the site.
	Rejected = "rejected"
	// Invited means that the site has a token, but has never connected.
	Invited = "invited"
	// Blocked means that an event is refused or cannot be sent. Other aggregates continue.
	Blocked = "held"
	// Copied means that two nodes run under the site's name.
	Copied = "copied"
	// Incomplete means that the site has lost events that headquarters lacks, or may have lost
	// some.
	Incomplete = "incomplete"
	// Unhealthy means that the site reports a problem that may keep events out of its local log.
	Unhealthy = "unhealthy"
	// Silent means that the site has sent no request for SilentAfter, or none since headquarters
	// was restored or the site's token was replaced.
	Silent = "silent"
	// Behind means that the site has events that it has not sent yet.
	Behind = "behind"
	// Current means that headquarters had all of the site's events at its last request.
	Current = "current"
)

// The values of Site.Token.
const (
	tokenValid   = "valid"
	tokenRevoked = "revoked"
)

// SilentAfter is the time without a request after which a site counts as silent. An idle site
// sends a request every minute.
const SilentAfter = 3 * time.Minute

// Site is a site as headquarters knows it.
type Site struct {
	Name string `json:"site"`
	// LastSeen is zero if the site has never connected.
	LastSeen time.Time `json:"last_seen,omitzero"`
	// Events is the number of events that were imported from the site.
	Events int64 `json:"events"`
	// LagEvents is the number of events that the site had not sent when it was last seen.
	LagEvents int64 `json:"lag_events"`
	// LagSeconds is the age of the oldest of these events, or 0 if there are none.
	LagSeconds float64 `json:"lag_seconds"`

	// State is one of the constants above, such as Current.
	State string `json:"state"`
	// BlockedSince is set in the state Blocked. It is when the oldest unsent event began to wait.
	BlockedSince time.Time `json:"held_since,omitzero"`
	// Logs are sorted by LastSeen, so the log in use comes last.
	Logs []LogSummary `json:"logs"`
	// MissingEvents is the sum of the logs' MissingEvents, minus the dismissed events.
	MissingEvents int64 `json:"missing_events,omitempty"`
	// Problems are from the site's own health, as of its last request.
	Problems []fleet.Problem `json:"problems,omitempty"`

	// Token is "valid" or "revoked" for a site of headquarters' own hub.
	Token string `json:"token,omitempty"`
	// URL is the address in the site's latest token, if it is known.
	URL string `json:"url,omitempty"`
	// NoPin is true if the site's tokens do not pin the hub's key.
	NoPin bool `json:"-"`
	// Overlap is true if the site has a next token, whose first use will revoke the current one.
	Overlap bool `json:"overlap,omitempty"`
	// RejectedAt is when a node last tried a replaced or revoked token of the site, and
	// RejectedFrom is that node's address. Both are zero after a valid login, or after an hour.
	RejectedAt   time.Time `json:"rejected_at,omitzero"`
	RejectedFrom string    `json:"rejected_from,omitempty"`

	// isBlocked and isCopied say whether Blocked and Copied apply, even if State shows another state.
	isBlocked bool
	isCopied  bool
	// swappedWith names the site with which this site seems to have swapped tokens.
	swappedWith string
	// tokenChangedAt is when the token was created, revoked, or replaced without an overlap.
	tokenChangedAt time.Time
}

// LogSummary describes a site log to an operator. A site gets a further log when its directory is
// copied, restored or replaced.
type LogSummary struct {
	// Name is the value of the header site_log in the log's events.
	Name string `json:"name"`
	// DirectoryID identifies the node's data directory. A copy of the directory has the same id.
	DirectoryID string `json:"log_id"`
	// Host is the host name and database path that the node has reported.
	Host     string    `json:"host"`
	BeganAt  time.Time `json:"began_at"`
	LastSeen time.Time `json:"last_seen"`

	// Events is the number of events that were imported from this log, without duplicates.
	Events int64 `json:"events"`
	// Position is the highest position that headquarters has reached in the node's local log.
	Position int64 `json:"position"`
	// LagEvents counts the events after Position, the refused events, and the events that they
	// block.
	LagEvents int64 `json:"lag_events"`
	// Diverged is true if this log and an earlier one each have events that the other lacks.
	Diverged bool `json:"parted"`

	// The site pruned its events after MissingAfter, up to MissingThrough, before headquarters had
	// them. Both are 0 if there are no such events.
	MissingAfter   int64 `json:"missing_after,omitempty"`
	MissingThrough int64 `json:"missing_through,omitempty"`
	// RefusedID is an event that is refused or cannot be sent, and Refused is the reason.
	RefusedID string `json:"refused_id,omitempty"`
	Refused   string `json:"refused,omitempty"`
	// MissingEvents is how many of the log's events headquarters lacks and no node will send.
	MissingEvents int64 `json:"missing_events,omitempty"`
	// Gap is one of the kinds in gaps.go if an unknown number of further events may be missing.
	Gap string `json:"gap,omitempty"`
	// Renamed is how many of its events got a new id, because another event had theirs.
	Renamed int64 `json:"renamed,omitempty"`
	// ReportsHealth is false for a node of an older version.
	ReportsHealth bool `json:"reports_health"`

	number      int64 // It is the key of the log's row. A later log has a higher number.
	firstSeq    int64 // above 1 if the node had sent events before this log began
	hasMoved    bool  // The log was exported for another headquarters.
	isEmpty     bool  // No event has arrived in the log, not even a duplicate.
	isAbandoned bool  // Another log has replaced it, and no node uses it any more.

	// These come from the node's last status; see nodeStatus.
	head               int64
	backlog            backlog // Its field ids is empty; countRecovered parses reportedBacklogIDs instead.
	reportedBacklogIDs string
	nextAndHeadIDs     string
	waitingSince       time.Time
	problems           []fleet.Problem
	vanishedEvents     int64
	vanishedIDs        string

	prunedEvents    int64     // The node had pruned this many events that headquarters lacked.
	recoveredEvents int64     // This much of the backlog arrived in other logs; -1 if not counted.
	dismissedEvents int64     // An operator has accepted the loss of this many events.
	renamedAt       time.Time // It is when an event last got a new id. Dismiss resets it.
	silenceStart    time.Time // discountDowntime sets it, and the next request resets it to the Unix epoch.
}

// IsExpectedToSend reports whether the site has a site log, and is neither moved nor revoked.
func (s *Site) IsExpectedToSend() bool {
	return s.State != Moved && s.State != Revoked && len(s.Logs) > 0
}

// latestLog returns the most recently seen site log, or an empty one if the site has none.
func (s *Site) latestLog() *LogSummary {
	if len(s.Logs) == 0 {
		return &LogSummary{}
	}
	return &s.Logs[len(s.Logs)-1]
}

// isUnseenSinceTokenReplaced reports whether the site has sent nothing since its token was replaced.
func (s *Site) isUnseenSinceTokenReplaced() bool {
	return s.Token == tokenValid && len(s.Logs) > 0 && s.LastSeen.Before(s.tokenChangedAt)
}

// firstLogWithGap returns the first log that has a Gap, or nil.
func (s *Site) firstLogWithGap() *LogSummary {
	if i := slices.IndexFunc(s.Logs, func(log LogSummary) bool { return log.Gap != "" }); i >= 0 {
		return &s.Logs[i]
	}
	return nil
}

// stoppingProblem returns the text of the first reported problem that may keep new events out of the
// node's local log, such as a missing app.db. It returns "" if there is none.
func (s *Site) stoppingProblem() string {
	if i := slices.IndexFunc(s.Problems, func(p fleet.Problem) bool { return p.StopsEvents }); i >= 0 {
		return s.Problems[i].Text
	}
	return ""
}

// computeTotalsAndState derives the site's totals and state from its logs and token. restoredAt
// is when headquarters was last restored.
func (s *Site) computeTotalsAndState(now, restoredAt time.Time) {
	for _, log := range s.Logs {
		s.Events += log.Events
		s.MissingEvents += max(0, log.MissingEvents-log.dismissedEvents)
	}

	latest := s.latestLog()
	s.LastSeen = latest.LastSeen
	s.LagEvents = latest.LagEvents
	s.Problems = latest.problems
	if !latest.waitingSince.IsZero() {
		s.LagSeconds = max(0, now.Sub(latest.waitingSince).Seconds())
	}
	s.isBlocked = latest.RefusedID != ""

	// If the two latest site logs are both in use, two nodes run under the site's name.
	s.isCopied = len(s.Logs) > 1 && areBothNodesRunning(latest, &s.Logs[len(s.Logs)-2], now)

	s.State = s.state(now, restoredAt)
	if s.State == Blocked {
		s.BlockedSince = latest.waitingSince
	}
}

// state returns the first of the states that applies to the site. It requires the site's totals.
func (s *Site) state(now, restoredAt time.Time) string {
	switch {
	case s.latestLog().hasMoved:
		return Moved
	case s.isRevoked():
		return Revoked
	case !s.RejectedAt.IsZero():
		return Rejected
	case len(s.Logs) == 0:
		return Invited
	case s.isBlocked:
		return Blocked
	case s.isCopied:
		return Copied
	case s.MissingEvents > 0 || s.firstLogWithGap() != nil:
		return Incomplete
	case s.stoppingProblem() != "":
		return Unhealthy
	case s.isSilent(now, restoredAt):
		return Silent
	case s.LagEvents > 0:
		return Behind
	default:
		return Current
	}
}

// isRevoked reports whether the site's token is revoked, unless the site was seen a minute or more
// after the revocation. Tokens apply only to the built-in hub, so a revoked site may still send
// through external NATS servers.
func (s *Site) isRevoked() bool {
	seenAfterRevocation := s.LastSeen.Sub(s.tokenChangedAt) >= time.Minute
	return s.Token == tokenRevoked && !seenAfterRevocation
}

// isSilent reports whether headquarters lacks a recent request from the site. A request does not
// count if it predates headquarters' restore or the site's new token, or is dated in the future.
func (s *Site) isSilent(now, restoredAt time.Time) bool {
	isOverdue := now.Sub(s.LastSeen) > SilentAfter
	clockWasWrong := s.LastSeen.After(now.Add(clockTolerance))
	return isOverdue || clockWasWrong || s.LastSeen.Before(restoredAt) || s.isUnseenSinceTokenReplaced()
}

// areBothNodesRunning reports whether two site logs belong to two nodes that are both running. A single
// node would have stopped sending requests for the older log when it began the newer one.
func areBothNodesRunning(a, b *LogSummary, now time.Time) bool {
	for _, l := range []*LogSummary{a, b} {
		seenRecently := now.Sub(l.LastSeen) <= SilentAfter
		seenSinceBothBegan := l.LastSeen.After(a.BeganAt) && l.LastSeen.After(b.BeganAt)
		if !seenRecently || !seenSinceBothBegan {
			return false
		}
	}
	return true
}

// Origin says where an event of headquarters' event log is from.
type Origin struct {
	Site     string `json:"site"`
	Position string `json:"position"` // the event's position at the site
	Log      string `json:"log"`      // the name of the site log
}

// OriginOf reads an event's origin from its headers. ok is false if the event is not from a site.
func OriginOf(headers map[string]string) (o Origin, ok bool) {
	o = Origin{headers[SiteHeader], headers[PositionHeader], headers[LogHeader]}
	return o, o.Site != "" && o.Position != "" // An application may have a header "site" of its own.
}
