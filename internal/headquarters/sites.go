package headquarters

import (
	"context"
	"database/sql"
	"time"

	"outlog/store"
)

// The states of a site, the worst first.
const (
	Moved   = "moved"   // its place was exported for another headquarters
	Held    = "held"    // headquarters refuses one of its events; the others go on
	Copied  = "copied"  // two nodes run under its name
	Silent  = "silent"  // it has not been heard from for SilentAfter
	Behind  = "behind"  // events are on their way
	Current = "current" // headquarters has all that the site had at its last contact
)

// SilentAfter is how long a site may stay silent: an idle one asks every minute.
const SilentAfter = 3 * time.Minute

// Site is a site as headquarters knows it.
type Site struct {
	Name       string    `json:"site"`
	LastSeen   time.Time `json:"last_seen"`
	Events     int64     `json:"events"`      // taken from it
	LagEvents  int64     `json:"lag_events"`  // positions of its log that were not here when it was last seen
	LagSeconds float64   `json:"lag_seconds"` // age of the oldest event that was not here then, 0: there was none
	State      string    `json:"state"`
	HeldSince  time.Time `json:"held_since,omitzero"` // in state Held: since when the oldest refused event has waited
	Logs       []Log     `json:"logs"`                // the one in use comes last
}

// Log is one log of a site: a second one appears when a site's directory was copied or
// restored.
type Log struct {
	Name      string    `json:"name"`   // the header site_log of its events
	LogID     string    `json:"log_id"` // the same in a copy
	Host      string    `json:"host"`   // machine and file, as the node says
	BeganAt   time.Time `json:"began_at"`
	LastSeen  time.Time `json:"last_seen"`
	Events    int64     `json:"events"`     // that it brought first
	Position  int64     `json:"position"`   // how far headquarters is in it
	LagEvents int64     `json:"lag_events"` // positions after that, or refused events and those they block
	// Parted: it and the log before it each have events that the other one lacks.
	Parted bool `json:"parted"`
	// The site's events after MissingAfter, up to MissingThrough, were pruned there before
	// headquarters had them. Both 0: none.
	MissingAfter   int64  `json:"missing_after,omitempty"`
	MissingThrough int64  `json:"missing_through,omitempty"`
	RefusedID      string `json:"refused_id,omitempty"` // an event that headquarters cannot take
	Refused        string `json:"refused,omitempty"`    // why

	waits time.Time
	moved bool
}

// Collects reports whether a log is headquarters'.
func Collects(ctx context.Context, q store.Querier) (is bool, err error) {
	err = q.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 'fleet_logs')`).Scan(&is)
	return is, err
}

// Sites returns all sites by name, or the one with a name. A log that is not headquarters'
// has none. A log without events is left out beside one that has some. Cost: a row for each log.
func Sites(ctx context.Context, q store.Querier, name string, now time.Time) (sites []Site, err error) {
	if collects, err := Collects(ctx, q); err != nil || !collects {
		return nil, err
	}
	type row struct {
		site string
		Log
	}
	at := func(us int64) time.Time { return time.UnixMicro(us).UTC() }
	rows, err := store.All(ctx, q, func(rows *sql.Rows, r *row) error {
		var began, seen, waits int64
		err := rows.Scan(&r.site, &r.Name, &r.LogID, &r.Host, &began, &seen, &r.Events, &r.Position, &r.LagEvents, &r.Parted,
			&r.MissingAfter, &r.MissingThrough, &r.RefusedID, &r.Refused, &waits, &r.moved)
		r.BeganAt, r.LastSeen = at(began), at(seen)
		if waits != 0 && r.LagEvents > 0 {
			r.waits = at(waits)
		}
		return err
	}, `SELECT site, name, log_id, host, began_at, seen_at, taken, through, CASE waits_since WHEN 0 THEN held ELSE max(held, head - through) END,
			parted, missing_after, missing_through,
			CASE WHEN held > 0 THEN refused_id ELSE '' END, CASE WHEN held > 0 THEN refused ELSE '' END, waits_since, moved
		FROM fleet_logs l
		WHERE (?1 = '' OR site = ?1)
			AND (last_seq >= first_seq OR held > 0 OR NOT EXISTS (SELECT 1 FROM fleet_logs o WHERE o.site = l.site AND o.last_seq >= o.first_seq))
		ORDER BY site, seen_at, number`, name)
	if err != nil {
		return nil, err
	}
	for i := range rows {
		r := &rows[i]
		if len(sites) == 0 || sites[len(sites)-1].Name != r.site {
			sites = append(sites, Site{Name: r.site})
		}
		s := &sites[len(sites)-1]
		s.Events += r.Events
		s.Logs = append(s.Logs, r.Log)
	}
	for i := range sites {
		sites[i].judge(now)
	}
	return sites, nil
}

// judge fills in what the logs say together.
func (s *Site) judge(now time.Time) {
	last := &s.Logs[len(s.Logs)-1]
	s.LastSeen, s.LagEvents = last.LastSeen, last.LagEvents
	if !last.waits.IsZero() {
		s.LagSeconds = max(0, now.Sub(last.waits).Seconds())
	}
	silent := now.Sub(last.LastSeen) > SilentAfter
	switch {
	case last.moved:
		s.State = Moved
	case last.RefusedID != "":
		s.State, s.HeldSince = Held, last.waits
	case !silent && len(s.Logs) > 1 && together(last, &s.Logs[len(s.Logs)-2], now):
		s.State = Copied
	case silent:
		s.State = Silent
	case s.LagEvents > 0:
		s.State = Behind
	default:
		s.State = Current
	}
}

// together reports whether the nodes of two logs run at the same time.
func together(a, b *Log, now time.Time) bool {
	for _, l := range []*Log{a, b} {
		if now.Sub(l.LastSeen) > SilentAfter || !l.LastSeen.After(a.BeganAt) || !l.LastSeen.After(b.BeganAt) {
			return false
		}
	}
	return true
}

// Origin says where an event of headquarters' log is from.
type Origin struct {
	Site     string `json:"site"`
	Position string `json:"position"` // in the site's log
	Log      string `json:"log"`      // which of the site's logs
}

// OriginOf returns where an event with these headers is from; ok is false for one that no
// site has sent.
func OriginOf(headers map[string]string) (o Origin, ok bool) {
	o = Origin{headers[SiteHeader], headers[PositionHeader], headers[LogHeader]}
	return o, o.Site != ""
}
