package headquarters

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"outlog/internal/fleet"
	"outlog/store"
)

// The states of a site. If several apply, the first one here is shown.
const (
	Moved      = "moved"      // it was exported for another headquarters
	Revoked    = "revoked"    // its token was revoked
	Invited    = "invited"    // it has a token, and has never connected
	Held       = "held"       // one of its events is refused or cannot be sent; the others continue
	Copied     = "copied"     // two nodes run under its name
	Incomplete = "incomplete" // it has lost events that headquarters does not have
	Unhealthy  = "unhealthy"  // it reports a problem that keeps events from reaching its log
	Silent     = "silent"     // it has not been heard from for SilentAfter
	Behind     = "behind"     // events are on their way
	Current    = "current"    // none of the above, as of its last request
)

// SilentAfter is how long a site may stay silent: an idle one sends a request every minute.
const SilentAfter = 3 * time.Minute

// Site is a site as headquarters knows it.
type Site struct {
	Name       string    `json:"site"`
	LastSeen   time.Time `json:"last_seen,omitzero"` // zero if it has never connected
	Events     int64     `json:"events"`             // imported from it
	LagEvents  int64     `json:"lag_events"`         // positions of its log that were not here when it was last seen
	LagSeconds float64   `json:"lag_seconds"`        // age of the oldest event that was not here then, 0: there was none
	State      string    `json:"state"`
	HeldSince  time.Time `json:"held_since,omitzero"` // in state Held: since when the oldest such event has waited
	Logs       []Log     `json:"logs"`                // the one in use comes last
	// MissingEvents is the sum of its logs' MissingEvents, less those that were dismissed.
	MissingEvents int64 `json:"missing_events,omitempty"`
	// Problems are from the site's own health, as of its last request.
	Problems []fleet.Problem `json:"problems,omitempty"`
	// Token is "valid" or "revoked" for a site of headquarters' own hub.
	Token string `json:"token,omitempty"`

	copied      bool
	swappedWith string // the site whose data directory now runs under this name, and the reverse
	revokedAt   time.Time
}

// Log is one log of a site: a second one appears when a site's directory was copied, restored
// or replaced.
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
	RefusedID      string `json:"refused_id,omitempty"` // an event that is refused, or cannot be sent
	Refused        string `json:"refused,omitempty"`    // why
	// MissingEvents is how many of its events headquarters lacks and no node is going to send:
	// see gaps.go.
	MissingEvents int64 `json:"missing_events,omitempty"`
	// Renamed is how many of its events got a new id, because another event had theirs.
	Renamed int64 `json:"renamed,omitempty"`
	// Reports is false for a node of an older version, which does not report its health.
	Reports bool `json:"reports_health"`

	number, firstSeq, head, lost, dismissed int64
	unsent, lostIDs                         string
	waits, renamedAt                        time.Time
	problems                                []fleet.Problem
	moved, empty                            bool
}

// Expected reports whether headquarters waits for requests from the site.
func (s *Site) Expected() bool { return s.State != Moved && s.State != Revoked && s.State != Invited }

// stopped returns the first problem that keeps events from the site's log, "" if there is none.
func (s *Site) stopped() string {
	if i := slices.IndexFunc(s.Problems, func(p fleet.Problem) bool { return p.StopsEvents }); i >= 0 {
		return s.Problems[i].Text
	}
	return ""
}

// The versions of headquarters' tables. A command may meet those of an older program.
const absent, unmigrated, migrated = 0, 1, 2

func version(ctx context.Context, q store.Querier) (v int, err error) {
	err = q.QueryRowContext(ctx, `SELECT count(*) FROM sqlite_schema WHERE name IN ('fleet_logs', 'fleet_tokens')`).Scan(&v)
	return v, err
}

// ErrOld is returned for a change that needs newer tables than the database has.
var ErrOld = errors.New("an older version of outlog has written this headquarters; start `outlog run` of this version there first")

// change runs a write that needs the current tables.
func change(ctx context.Context, db *store.DB, fn func(*store.Tx) error) error {
	return db.Update(ctx, func(tx *store.Tx) error {
		if v, err := version(ctx, tx); err != nil || v != migrated {
			return cmp.Or(err, ErrOld)
		}
		return fn(tx)
	})
}

// Collects reports whether a log is headquarters'.
func Collects(ctx context.Context, q store.Querier) (is bool, err error) {
	v, err := version(ctx, q)
	return v != absent, err
}

// Sites returns all sites by name, or the one with a name. A log that is not headquarters'
// has none. Cost: a row for each log and each token.
func Sites(ctx context.Context, q store.Querier, name string, now time.Time) (sites []Site, err error) {
	v, err := version(ctx, q)
	if err != nil || v == absent {
		return nil, err
	}
	if sites, err = readLogs(ctx, q, name, v); err == nil && v == migrated {
		sites, err = addTokens(ctx, q, name, sites)
	}
	for i := 0; err == nil && i < len(sites); i++ {
		if err = sites[i].findGaps(ctx, q, now); err == nil {
			sites[i].judge(now)
			err = sites[i].findSwap(ctx, q, now)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("read the sites: %w", err)
	}
	return sites, nil
}

func micros(us int64) time.Time { return time.UnixMicro(us).UTC() }

// readLogs returns the sites that have logs, by name, with only Name and Logs set.
func readLogs(ctx context.Context, q store.Querier, name string, version int) (sites []Site, err error) {
	newer := `unsent, problems, lost, lost_ids, dismissed, renamed, renamed_at`
	if version == unmigrated {
		newer = `'', '', 0, '', 0, 0, 0`
	}
	_, err = store.All(ctx, q, func(rows *sql.Rows, _ *struct{}) error {
		var l Log
		var site, problems string
		var began, seen, waits, renamed int64
		err := rows.Scan(&site, &l.number, &l.Name, &l.LogID, &l.Host, &began, &seen, &l.Events, &l.Position, &l.LagEvents, &l.Parted,
			&l.MissingAfter, &l.MissingThrough, &l.RefusedID, &l.Refused, &waits, &l.moved, &l.firstSeq, &l.empty, &l.head,
			&l.unsent, &problems, &l.lost, &l.lostIDs, &l.dismissed, &l.Renamed, &renamed)
		l.BeganAt, l.LastSeen, l.renamedAt, l.Reports = micros(began), micros(seen), micros(renamed), problems != ""
		if waits != 0 && l.LagEvents > 0 {
			l.waits = micros(waits)
		}
		if len(problems) > len("[]") && json.Unmarshal([]byte(problems), &l.problems) != nil {
			l.Reports = false // an imported file may hold anything
		}
		if len(sites) == 0 || sites[len(sites)-1].Name != site {
			sites = append(sites, Site{Name: site})
		}
		sites[len(sites)-1].Logs = append(sites[len(sites)-1].Logs, l)
		return err
	}, `SELECT site, number, name, log_id, host, began_at, seen_at, taken, through, CASE waits_since WHEN 0 THEN held ELSE max(held, head - through) END,
			parted, missing_after, missing_through, iif(held > 0, refused_id, ''), iif(held > 0, refused, ''), waits_since, moved,
			first_seq, last_seq < first_seq, head, `+newer+`
		FROM fleet_logs WHERE ?1 IN ('', site) ORDER BY site, seen_at, number`, name)
	return sites, err
}

// addTokens adds the state of each site's token, and the sites that have only a token.
func addTokens(ctx context.Context, q store.Querier, name string, sites []Site) ([]Site, error) {
	byName, withLogs := func(s Site, name string) int { return strings.Compare(s.Name, name) }, len(sites)
	_, err := store.All(ctx, q, func(rows *sql.Rows, _ *struct{}) error {
		var site string
		var valid bool
		var changed int64
		err := rows.Scan(&site, &valid, &changed)
		i, found := slices.BinarySearchFunc(sites[:withLogs], site, byName)
		if !found {
			i, sites = len(sites), append(sites, Site{Name: site, Logs: []Log{}})
		}
		if sites[i].Token = "valid"; !valid {
			sites[i].Token, sites[i].revokedAt = Revoked, micros(changed)
		}
		return err
	}, `SELECT site, hash IS NOT NULL, changed_at FROM fleet_tokens WHERE ?1 IN ('', site)`, name)
	slices.SortFunc(sites, func(a, b Site) int { return byName(a, b.Name) })
	return sites, err
}

// judge fills in what the logs say together.
func (s *Site) judge(now time.Time) {
	last := &Log{}
	for i := range s.Logs {
		last = &s.Logs[i]
		s.Events += last.Events
		s.MissingEvents += max(0, last.MissingEvents-last.dismissed)
	}
	s.LastSeen, s.LagEvents, s.Problems = last.LastSeen, last.LagEvents, last.problems
	if !last.waits.IsZero() {
		s.LagSeconds = max(0, now.Sub(last.waits).Seconds())
	}
	s.copied = len(s.Logs) > 1 && together(last, &s.Logs[len(s.Logs)-2], now)
	switch {
	case last.moved:
		s.State = Moved
	case s.Token == Revoked && last.LastSeen.Before(s.revokedAt.Add(time.Minute)): // else it now comes over external servers
		s.State = Revoked
	case len(s.Logs) == 0:
		s.State = Invited
	case last.RefusedID != "":
		s.State, s.HeldSince = Held, last.waits
	case s.copied:
		s.State = Copied
	case s.MissingEvents > 0:
		s.State = Incomplete
	case s.stopped() != "":
		s.State = Unhealthy
	case now.Sub(last.LastSeen) > SilentAfter:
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
