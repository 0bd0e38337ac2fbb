package headquarters

import (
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
	// Incomplete means that the site has lost events that headquarters lacks, or may have lost some.
	Incomplete = "incomplete"
	// Unhealthy means that the site reports a problem that keeps events from reaching its log.
	Unhealthy = "unhealthy"
	// Silent means that the site has sent no request for SilentAfter, or none since headquarters
	// was restored or the site's token was replaced.
	Silent = "silent"
	// Behind means that the site has events that it has not sent yet.
	Behind = "behind"
	// Current means that headquarters had all of the site's events at its last request.
	Current = "current"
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

	State string `json:"state"`
	// BlockedSince is set in the state Blocked. It is when the oldest unsent event began to wait.
	BlockedSince time.Time `json:"held_since,omitzero"`
	// Logs are sorted by LastSeen, so the log in use comes last.
	Logs []Log `json:"logs"`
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

	blocked bool
	copied  bool
	// swappedWith names the site with which this site seems to have swapped tokens.
	swappedWith string
	// tokenChangedAt is when the token was created, revoked, or replaced without an overlap.
	tokenAt time.Time
}

// Log is one log of a site: a second one appears when a site's directory was copied, restored
// or replaced.
type Log struct {
	// Name is the value of the header site_log in the log's events.
	Name string `json:"name"`
	// LogID identifies the node's data directory. A copy of the directory has the same id.
	LogID string `json:"log_id"`
	// Host is the host name and database path that the node has reported.
	Host     string    `json:"host"`
	BeganAt  time.Time `json:"began_at"`
	LastSeen time.Time `json:"last_seen"`

	// Events is the number of events that were imported from this log, without duplicates.
	Events int64 `json:"events"`
	// Position is the highest position that headquarters has reached in the node's log.
	Position int64 `json:"position"`
	// LagEvents counts the events after Position, the refused events, and the events that they block.
	LagEvents int64 `json:"lag_events"`
	// Diverged is true if this log and the previous log each have events that the other lacks.
	Parted bool `json:"parted"`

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
	Reports bool `json:"reports_health"`

	number   int64
	firstSeq int64
	moved    bool
	empty    bool

	// These come from the node's last status; see nodeStatus.
	head       int64
	backlog    backlog // Its ids are parsed from backlogIDs only when they are needed.
	backlogIDs string
	unsent     string
	waits      time.Time
	problems   []fleet.Problem
	lost       int64
	lostIDs    string

	pruned    int64
	returned  int64 // It is negative if the events have not been counted.
	dismissed int64
	renamedAt time.Time
	quietFrom time.Time // See discountDowntime.
}

// IsActive reports whether headquarters expects requests from the site.
func (s *Site) Expected() bool { return s.State != Moved && s.State != Revoked && len(s.Logs) > 0 }

// tokenUnused reports whether the site has sent nothing since its token was replaced.
func (s *Site) tokenUnused() bool {
	return s.Token == "valid" && len(s.Logs) > 0 && s.LastSeen.Before(s.tokenAt)
}

// uncounted returns the first log that has a Gap, or nil.
func (s *Site) uncounted() *Log {
	if i := slices.IndexFunc(s.Logs, func(l Log) bool { return l.Gap != "" }); i >= 0 {
		return &s.Logs[i]
	}
	return nil
}

// stoppingProblem returns the text of the first problem that keeps events from reaching the
// site's log, or "" if there is none.
func (s *Site) stopped() string {
	if i := slices.IndexFunc(s.Problems, func(p fleet.Problem) bool { return p.StopsEvents }); i >= 0 {
		return s.Problems[i].Text
	}
	return ""
}

// The versions of headquarters' schema. A command may open a database that an older program
// wrote.
const (
	absent     = 0
	withLogs   = 1
	withTokens = 2
	migrated   = 3
)

// addedColumns are the columns that were added to fleet_logs after schemaWithLogs. Each has a
// default in SQL, which stands in for it in older databases and export files.
var laterColumns = []struct {
	version         int
	name, otherwise string
}{
	{withTokens, "unsent", "''"},
	{withTokens, "problems", "''"},
	{withTokens, "lost", "0"},
	{withTokens, "lost_ids", "''"},
	{withTokens, "dismissed", "0"},
	{withTokens, "renamed", "0"},
	{withTokens, "renamed_at", "0"},
	{migrated, "backlog", "-1"},
	{migrated, "backlog_ids", "''"},
	{migrated, "returned", "-1"},
	{migrated, "pruned", "-1"},
	{migrated, "captures", "0"},
	{migrated, "gap", "''"},
	{migrated, "taken_rows", "0"},
	{migrated, "quiet_from", "0"},
}

// logsTableSQL returns a subquery that gives fleet_logs all current columns, in any schema
// version.
func logsOf(version int) string {
	columns := "*"
	for _, c := range laterColumns {
		if version < c.version {
			columns += ", " + c.otherwise + " AS " + c.name
		}
	}
	return "(SELECT " + columns + " FROM fleet_logs)"
}

// schemaVersion returns the version of headquarters' schema. Each version has added one of the
// tables that it counts.
func version(ctx context.Context, q store.Querier) (v int, err error) {
	err = q.QueryRowContext(ctx, `
		SELECT count(*) FROM sqlite_schema
		WHERE name IN ('fleet_logs', 'fleet_tokens', 'fleet_state')`).Scan(&v)
	return v, err
}

// ErrOldSchema is returned for a change that needs newer tables than the database has.
var ErrOld = errors.New(
	"an older version of outlog has written this headquarters; start `outlog run` of this version there first")

// updateWithVersion runs fn in a write transaction, and passes it the schema version. Commands
// must work after the program was upgraded, but before headquarters has restarted and migrated.
// It returns ErrOldSchema for a version before schemaWithTokens.
func change(ctx context.Context, db *store.DB, fn func(tx *store.Tx, version int) error) error {
	return db.Update(ctx, func(tx *store.Tx) error {
		v, err := version(ctx, tx)
		if err != nil {
			return err
		}
		if v < withTokens {
			return ErrOld
		}
		return fn(tx, v)
	})
}

// execAll runs several statements with the same arguments.
func execAll(ctx context.Context, tx *store.Tx, args []any, queries ...string) error {
	for _, query := range queries {
		if _, err := tx.ExecContext(ctx, query, args...); err != nil {
			return err
		}
	}
	return nil
}

// IsHeadquarters reports whether the database has headquarters' tables.
func Collects(ctx context.Context, q store.Querier) (is bool, err error) {
	v, err := version(ctx, q)
	return v != absent, err
}

// Sites returns the named site, or all sites sorted by name if name is "". A database that is
// not a headquarters has no sites. Sites reads one row for each log and each token.
func Sites(ctx context.Context, q store.Querier, name string, now time.Time) (sites []Site, err error) {
	v, err := version(ctx, q)
	if err != nil {
		return nil, err
	}
	if v == absent {
		return nil, nil
	}

	sites, err = readSites(ctx, q, name, v, now)
	if err != nil {
		return nil, fmt.Errorf("read the sites: %w", err)
	}
	return sites, nil
}

// readSites reads the sites' logs and tokens, and derives their losses and states.
func readSites(ctx context.Context, q store.Querier, name string, version int, now time.Time) ([]Site, error) {
	sites, err := readLogs(ctx, q, name, version)
	if err != nil {
		return nil, err
	}
	if version >= withTokens {
		if sites, err = addTokens(ctx, q, name, version, sites, now); err != nil {
			return nil, err
		}
	}

	var restoredAt int64
	if version == migrated {
		if err := q.QueryRowContext(ctx, `SELECT restored_at FROM fleet_state`).Scan(&restoredAt); err != nil {
			return nil, err
		}
	}

	for i := range sites {
		if err := sites[i].findGaps(ctx, q, now); err != nil {
			return nil, err
		}
		sites[i].deriveState(now, micros(restoredAt))
	}
	if err := findSwaps(ctx, q, sites, now); err != nil {
		return nil, err
	}
	return sites, nil
}

func micros(us int64) time.Time { return time.UnixMicro(us).UTC() }

// readLogs returns the sites that have logs, sorted by name, with only Name and Logs set.
func readLogs(ctx context.Context, q store.Querier, name string, version int) (sites []Site, err error) {
	rows, err := store.All(ctx, q, scanLogRow, `
		SELECT site, number, name, log_id, host, began_at, seen_at,
			taken, through, iif(waits_since = 0, held, max(held, `+backlogEvents+`)), parted,
			missing_after, missing_through, iif(held > 0, refused_id, ''), iif(held > 0, refused, ''),
			waits_since, moved, first_seq, last_seq < first_seq, head,
			unsent, problems, lost, lost_ids, dismissed, renamed, renamed_at,
			iif(pruned < 0, missing_through - missing_after, pruned), returned,
			`+backlogEvents+`, backlog >= 0, iif(returned < 0, `+backlogIDs+`, ''), gap, quiet_from
		FROM `+logsOf(version)+`
		WHERE ?1 IN ('', site)
		ORDER BY site, seen_at, number`,
		name)
	if err != nil {
		return nil, err
	}

	for _, row := range rows {
		startsNewSite := len(sites) == 0 || sites[len(sites)-1].Name != row.site
		if startsNewSite {
			sites = append(sites, Site{Name: row.site})
		}
		site := &sites[len(sites)-1]
		site.Logs = append(site.Logs, row.log)
	}
	return sites, nil
}

// logRow is a row of the query in readLogs.
type logRow struct {
	site string
	log  Log
}

func scanLogRow(rows *sql.Rows, row *logRow) error {
	l := &row.log
	var problemsJSON string
	var beganAt, seenAt, waitingSince, renamedAt, silenceStart int64
	err := rows.Scan(
		&row.site, &l.number, &l.Name, &l.LogID, &l.Host, &beganAt, &seenAt,
		&l.Events, &l.Position, &l.LagEvents, &l.Parted,
		&l.MissingAfter, &l.MissingThrough, &l.RefusedID, &l.Refused,
		&waitingSince, &l.moved, &l.firstSeq, &l.empty, &l.head,
		&l.unsent, &problemsJSON, &l.lost, &l.lostIDs, &l.dismissed, &l.Renamed, &renamedAt,
		&l.pruned, &l.returned,
		&l.backlog.events, &l.backlog.counted, &l.backlogIDs, &l.Gap, &silenceStart)
	if err != nil {
		return err
	}

	l.quietFrom = micros(silenceStart)
	l.BeganAt = micros(beganAt)
	l.LastSeen = micros(seenAt)
	l.renamedAt = micros(renamedAt)
	if waitingSince != 0 && l.LagEvents > 0 {
		l.waits = micros(waitingSince)
	}

	l.Reports = problemsJSON != ""
	if len(problemsJSON) > len("[]") {
		if err := json.Unmarshal([]byte(problemsJSON), &l.problems); err != nil {
			l.Reports = false // The row may come from an export file, which can contain anything.
		}
	}
	return nil
}

// addTokens adds the state of each site's token to sites, which must be sorted by name. It also
// inserts the sites that have a token but no log yet.
func addTokens(ctx context.Context, q store.Querier, name string, version int, sites []Site, now time.Time) ([]Site, error) {
	tokens, err := readTokens(ctx, q, name, version)
	if err != nil {
		return nil, err
	}

	compareName := func(s Site, name string) int { return strings.Compare(s.Name, name) }
	sortedCount := len(sites)
	for _, token := range tokens {
		i, found := slices.BinarySearchFunc(sites[:sortedCount], token.site, compareName)
		if !found {
			i = len(sites)
			sites = append(sites, Site{Name: token.site, Logs: []Log{}})
		}
		sites[i].setToken(token, now)
	}

	slices.SortFunc(sites, func(a, b Site) int { return compareName(a, b.Name) })
	return sites, nil
}

// tokenRow is a row of fleet_tokens, with the latest rejected login that used an old token.
type tokenRow struct {
	site         string
	isValid      bool
	changedAt    int64
	url          string
	noPin        bool
	hasNextToken bool
	rejectedAt   int64
	rejectedFrom string
}

// readTokens returns the token of the named site, or those of all sites if name is "".
func readTokens(ctx context.Context, q store.Querier, name string, version int) ([]tokenRow, error) {
	query := `
		SELECT site, t.hash IS NOT NULL, changed_at, url, no_pin, next_hash IS NOT NULL,
			coalesce(max(o.rejected_at), 0), coalesce(o.address, '')
		FROM fleet_tokens t
		LEFT JOIN fleet_old_tokens o USING (site)
		WHERE ?1 IN ('', site)
		GROUP BY site`
	if version != migrated {
		query = `
			SELECT site, hash IS NOT NULL, changed_at, '', 0, 0, 0, ''
			FROM fleet_tokens
			WHERE ?1 IN ('', site)`
	}

	scan := func(rows *sql.Rows, t *tokenRow) error {
		return rows.Scan(&t.site, &t.isValid, &t.changedAt, &t.url, &t.noPin, &t.hasNextToken,
			&t.rejectedAt, &t.rejectedFrom)
	}
	return store.All(ctx, q, scan, query, name)
}

func (s *Site) setToken(token tokenRow, now time.Time) {
	s.URL = token.url
	s.NoPin = token.noPin
	s.Overlap = token.hasNextToken
	s.tokenAt = micros(token.changedAt)
	s.Token = "valid"
	if !token.isValid {
		s.Token = Revoked
	}

	rejectedAt := micros(token.rejectedAt)
	if token.rejectedAt > 0 && now.Sub(rejectedAt) < rejectedShown {
		s.RejectedAt = rejectedAt
		s.RejectedFrom = token.rejectedFrom
	}
}

// deriveState computes the site's totals and its state from its logs and its token. restoredAt
// is when headquarters was last restored.
func (s *Site) deriveState(now, restored time.Time) {
	last := &Log{}
	for i := range s.Logs {
		last = &s.Logs[i]
		s.Events += last.Events
		s.MissingEvents += max(0, last.MissingEvents-last.dismissed)
	}

	s.LastSeen = last.LastSeen
	s.LagEvents = last.LagEvents
	s.Problems = last.problems
	if !last.waits.IsZero() {
		s.LagSeconds = max(0, now.Sub(last.waits).Seconds())
	}
	s.blocked = last.RefusedID != ""
	s.copied = len(s.Logs) > 1 && runConcurrently(last, &s.Logs[len(s.Logs)-2], now)

	// A site that keeps sending after its token was revoked has switched to external servers.
	isRevoked := s.Token == Revoked && last.LastSeen.Before(s.tokenAt.Add(time.Minute))
	isSilent := now.Sub(last.LastSeen) > SilentAfter ||
		last.LastSeen.After(now.Add(clockSlack)) ||
		last.LastSeen.Before(restored) ||
		s.tokenUnused()

	switch {
	case last.moved:
		s.State = Moved
	case isRevoked:
		s.State = Revoked
	case !s.RejectedAt.IsZero():
		s.State = Rejected
	case len(s.Logs) == 0:
		s.State = Invited
	case s.blocked:
		s.State, s.BlockedSince = Blocked, last.waits
	case s.copied:
		s.State = Copied
	case s.MissingEvents > 0 || s.uncounted() != nil:
		s.State = Incomplete
	case s.stopped() != "":
		s.State = Unhealthy
	case isSilent:
		s.State = Silent
	case s.LagEvents > 0:
		s.State = Behind
	default:
		s.State = Current
	}
}

// runConcurrently reports whether the nodes of two logs run at the same time.
func runConcurrently(a, b *Log, now time.Time) bool {
	for _, l := range []*Log{a, b} {
		seenRecently := now.Sub(l.LastSeen) <= SilentAfter
		seenSinceBothBegan := l.LastSeen.After(a.BeganAt) && l.LastSeen.After(b.BeganAt)
		if !seenRecently || !seenSinceBothBegan {
			return false
		}
	}
	return true
}

// Origin says where an event of headquarters' log is from.
type Origin struct {
	Site     string `json:"site"`
	Position string `json:"position"` // It is the event's position at the site.
	Log      string `json:"log"`      // It is the name of the site log.
}

// OriginOf reads an event's origin from its headers. ok is false if the event is not from a site.
func OriginOf(headers map[string]string) (o Origin, ok bool) {
	o = Origin{headers[SiteHeader], headers[PositionHeader], headers[LogHeader]}
	return o, o.Site != ""
}
