package headquarters

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"outlog/store"
)

// Sites returns the named site, or all sites sorted by name if name is "". A database that is
// not a headquarters has no sites. Sites reads one row for each log and each token.
func Sites(ctx context.Context, q store.Querier, name string, now time.Time) (sites []Site, err error) {
	version, err := schemaVersion(ctx, q)
	if err != nil {
		return nil, err
	}
	if version == schemaAbsent {
		return nil, nil
	}

	sites, err = readSites(ctx, q, name, version, now)
	if err != nil {
		return nil, fmt.Errorf("read the sites: %w", err)
	}
	return sites, nil
}

// readSites reads the sites' logs and tokens, and derives their losses and states. The argument
// version is the result of schemaVersion.
func readSites(ctx context.Context, q store.Querier, name string, version int, now time.Time) ([]Site, error) {
	sites, err := readLogs(ctx, q, name, version)
	if err != nil {
		return nil, err
	}
	if version >= schemaWithTokens {
		if sites, err = addTokens(ctx, q, name, version, sites, now); err != nil {
			return nil, err
		}
	}

	// An older schema does not record restores.
	var restoredAt int64
	if version == schemaCurrent {
		if err := q.QueryRowContext(ctx, `SELECT restored_at FROM fleet_state`).Scan(&restoredAt); err != nil {
			return nil, err
		}
	}

	for i := range sites {
		if err := sites[i].computeLosses(ctx, q, now); err != nil {
			return nil, err
		}
		sites[i].computeTotalsAndState(now, fromMicros(restoredAt))
	}
	if err := findSwaps(ctx, q, sites, now); err != nil {
		return nil, err
	}
	return sites, nil
}

func fromMicros(us int64) time.Time { return time.UnixMicro(us).UTC() }

// readLogs reads the site logs of the named site, or of all sites if name is "". It returns them
// grouped into sites, which are sorted by name and have only Name and Logs set.
func readLogs(ctx context.Context, q store.Querier, name string, version int) (sites []Site, err error) {
	// The lag is the node's parked events (`held`), or its whole backlog if an event is waiting.
	const lagEvents = `iif(waits_since = 0, held, max(held, ` + backlogEventsSQL + `))`

	// These events are pruned at the node and missing here. Without a count (-1), use the length of
	// their range.
	const prunedEvents = `iif(pruned < 0, missing_through - missing_after, pruned)`

	// Without a count of the recovered events (-1), countRecovered needs the backlog's ids.
	const uncountedIDs = `iif(returned < 0, ` + backlogIDsSQL + `, '')`

	rows, err := store.All(ctx, q, scanLogRow, `
		SELECT site, number, name, log_id, host, began_at, seen_at,
			taken AS imported_events, through AS max_position,
			`+lagEvents+`, parted AS has_diverged,
			missing_after, missing_through, iif(held > 0, refused_id, ''), iif(held > 0, refused, ''),
			waits_since, moved, first_seq, last_seq < first_seq AS is_empty, head,
			unsent, problems, lost, lost_ids, dismissed, renamed, renamed_at,
			`+prunedEvents+`, returned AS recovered_events,
			`+backlogEventsSQL+`, backlog >= 0 AS is_backlog_exact,
			`+uncountedIDs+`, gap, quiet_from AS silence_start
		FROM `+logsTableSQL(version)+`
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
	log  LogSummary
}

// scanLogRow scans a site log from the query in readLogs.
func scanLogRow(rows *sql.Rows, row *logRow) error {
	l := &row.log
	var problemsJSON string
	var beganAt, seenAt, waitingSince, renamedAt, silenceStart int64
	err := rows.Scan(
		&row.site, &l.number, &l.Name, &l.DirectoryID, &l.Host, &beganAt, &seenAt,
		&l.Events, &l.Position, &l.LagEvents, &l.Diverged,
		&l.MissingAfter, &l.MissingThrough, &l.RefusedID, &l.Refused,
		&waitingSince, &l.hasMoved, &l.firstSeq, &l.isEmpty, &l.head,
		&l.unsentIDs, &problemsJSON, &l.vanishedEvents, &l.vanishedIDs, &l.dismissedEvents, &l.Renamed, &renamedAt,
		&l.prunedEvents, &l.recoveredEvents,
		&l.backlog.events, &l.backlog.isExact, &l.backlogIDs, &l.Gap, &silenceStart)
	if err != nil {
		return err
	}

	l.silenceStart = fromMicros(silenceStart)
	l.BeganAt = fromMicros(beganAt)
	l.LastSeen = fromMicros(seenAt)
	l.renamedAt = fromMicros(renamedAt)
	if waitingSince != 0 && l.LagEvents > 0 {
		l.waitingSince = fromMicros(waitingSince)
	}

	// A healthy node reports "[]". A node of an older version reports nothing.
	l.ReportsHealth = problemsJSON != ""
	if len(problemsJSON) > len("[]") {
		if err := json.Unmarshal([]byte(problemsJSON), &l.problems); err != nil {
			l.ReportsHealth = false // The row may come from an export file, which can contain anything.
		}
	}
	return nil
}

// addTokens adds the state of each site's token to sites, which must be sorted by name. It also
// inserts the sites that have a token but no log yet.
func addTokens(
	ctx context.Context, q store.Querier, name string, version int, sites []Site, now time.Time,
) ([]Site, error) {
	tokens, err := readTokens(ctx, q, name, version)
	if err != nil {
		return nil, err
	}

	// Sites without a log are appended out of order, so search only the original, sorted part.
	compareName := func(s Site, name string) int { return strings.Compare(s.Name, name) }
	sortedCount := len(sites)
	for _, token := range tokens {
		i, found := slices.BinarySearchFunc(sites[:sortedCount], token.site, compareName)
		if !found {
			i = len(sites)
			sites = append(sites, Site{Name: token.site, Logs: []LogSummary{}})
		}
		sites[i].setToken(token, now)
	}

	slices.SortFunc(sites, func(a, b Site) int { return compareName(a, b.Name) })
	return sites, nil
}

// tokenRow is a row of fleet_tokens, with the latest rejected login that used an old token.
type tokenRow struct {
	site         string
	isValid      bool   // The token is not revoked.
	changedAt    int64  // It is when the token was created or revoked, in Unix microseconds.
	url          string // It is the hub's address in the site's latest token.
	noPin        bool   // The site's tokens do not pin the hub's key.
	hasNextToken bool   // A new token will replace this one at its first use.
	rejectedAt   int64  // It is the time of the rejected login, or 0 if there was none.
	rejectedFrom string // It is the address from which that login came.
}

// readTokens returns the token of the named site, or those of all sites if name is "".
func readTokens(ctx context.Context, q store.Querier, name string, version int) ([]tokenRow, error) {
	// The join finds each site's latest rejected login with an old token. o.address needs no
	// aggregate function: in a query with one max(), SQLite takes such a column from the row that
	// has the maximum.
	query := `
		SELECT site, t.hash IS NOT NULL, changed_at, url, no_pin, next_hash IS NOT NULL,
			coalesce(max(o.rejected_at), 0), coalesce(o.address, '')
		FROM fleet_tokens t
		LEFT JOIN fleet_old_tokens o USING (site)
		WHERE ?1 IN ('', site)
		GROUP BY site`
	if version != schemaCurrent {
		// An older schema stores no URL, NoPin, next token or rejected login for a site.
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

// setToken copies the state of the site's token into s. It includes a rejected login with an old
// token only if that login was recent.
func (s *Site) setToken(token tokenRow, now time.Time) {
	s.URL = token.url
	s.NoPin = token.noPin
	s.Overlap = token.hasNextToken
	s.tokenChangedAt = fromMicros(token.changedAt)
	s.Token = "valid"
	if !token.isValid {
		s.Token = Revoked
	}

	rejectedAt := fromMicros(token.rejectedAt)
	if token.rejectedAt > 0 && now.Sub(rejectedAt) < rejectedStatePeriod {
		s.RejectedAt = rejectedAt
		s.RejectedFrom = token.rejectedFrom
	}
}
