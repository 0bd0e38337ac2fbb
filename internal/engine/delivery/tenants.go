package delivery

import (
	"cmp"
	"context"
	"database/sql"
	"maps"
	"slices"
	"time"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// exceptTenantsSQL returns the condition that an event belongs to none of the tenants whose prefixes a parameter lists.
func exceptTenantsSQL(parameter string) string {
	return parked.TenantPrefixSQL + ` NOT IN (SELECT value FROM json_each(` + parameter + `))`
}

// UnreadSinceExcept returns when a consumer's oldest unread event was appended, or zero. It leaves out the tenants with the given
// prefixes. Their backlog may be long, so it examines only the log's last 1,000 events.
func UnreadSinceExcept(ctx context.Context, q store.Querier, name string, prefixes []string) (time.Time, error) {
	query := `SELECT min(o.created_at)` + fromConsumerAndLogWhere + `
		o.position > (SELECT max(position) FROM outbox) - 1000 AND ` + exceptTenantsSQL("?2") + ` AND ` + isUnreadSQL

	var at sql.Null[int64]
	if err := q.QueryRowContext(ctx, query, name, jsonList(prefixes)).Scan(&at); err != nil {
		return time.Time{}, err
	}
	if !at.Valid {
		return time.Time{}, nil
	}
	return fromMicros(at.V), nil
}

// LacksTenants reports whether the log's latest CountLimit events include some for a consumer, and none of those belongs to a
// tenant.
func LacksTenants(ctx context.Context, q store.Querier, name string) (lacks bool, err error) {
	query := `SELECT coalesce(max(` + parked.TenantPrefixSQL + `) = '', false)` + fromConsumerAndLogWhere + `
		o.position > (SELECT max(position) FROM outbox) - ?2 AND ` + isSubscribedSQL

	err = q.QueryRowContext(ctx, query, name, CountLimit).Scan(&lacks)
	return lacks, err
}

// TenantBacklog counts a tenant's events that are neither finished nor dead.
type TenantBacklog struct {
	Name   string `json:"name"`
	Events int64  `json:"events"`
}

// These limit the cost of LargestBacklogs.
const (
	maxParkedCounted = 5 * CountLimit
	maxUnreadCounted = CountLimit
)

// LargestBacklogs returns up to limit of a consumer's tenants, the largest backlog first. The counts of a long backlog are
// estimates.
func LargestBacklogs(ctx context.Context, q store.Querier, name string, cursor int64, limit int) ([]TenantBacklog, error) {
	const countParked = `
		SELECT ` + parked.TenantPrefixSQL + `, count(*)
		FROM (SELECT aggregate_id FROM outlog_parked WHERE consumer = ?1 AND +state <> 'dead' LIMIT ?2)
		GROUP BY 1`

	// The sample has one event in ?3 on average. Its steps vary, or tenants that alternate could be missed.
	countUnread := `
		WITH RECURSIVE sample (at) AS (
			SELECT min(position) FROM outbox WHERE position > ?2
			UNION ALL
			SELECT (SELECT min(position) FROM outbox WHERE position > at + (at % 65521) * (at % 65521) % 65521 % (2 * ?3 - 1))
			FROM sample WHERE at IS NOT NULL)
		SELECT ` + parked.TenantPrefixSQL + `, count(*) * ?3
		FROM outlog_consumers c CROSS JOIN sample CROSS JOIN outbox o ON o.position = sample.at
		WHERE c.name = ?1 AND ` + isUnreadSQL + `
		GROUP BY 1`

	unread, err := CountEventsAfter(ctx, q, cursor)
	if err != nil {
		return nil, err
	}
	averageStep := unread/maxUnreadCounted + 1

	eventsByPrefix := map[string]int64{}
	add := func(rows *sql.Rows, prefix *string) error {
		var events int64
		err := rows.Scan(prefix, &events)
		eventsByPrefix[*prefix] += events
		return err
	}
	if _, err := store.All(ctx, q, add, countParked, name, maxParkedCounted); err != nil {
		return nil, err
	}
	if _, err := store.All(ctx, q, add, countUnread, name, cursor, averageStep); err != nil {
		return nil, err
	}
	delete(eventsByPrefix, "") // Ids without a colon belong to no tenant.

	prefixes := slices.SortedFunc(maps.Keys(eventsByPrefix), func(a, b string) int {
		return cmp.Or(cmp.Compare(eventsByPrefix[b], eventsByPrefix[a]), cmp.Compare(a, b))
	})
	var backlogs []TenantBacklog
	for _, prefix := range prefixes[:min(len(prefixes), limit)] {
		backlogs = append(backlogs, TenantBacklog{Name: parked.TenantName(prefix), Events: eventsByPrefix[prefix]})
	}
	return backlogs, nil
}
