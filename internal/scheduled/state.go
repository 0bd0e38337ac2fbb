package scheduled

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"outlog/outbox"
	"outlog/schedule"
	"outlog/store"
)

// maxRecentTimes is the number of runs that are never repeated, even after retention has deleted them.
const maxRecentTimes = 64

// state is a row of outlog_schedules. Its zero value stands for a schedule without a row.
type state struct {
	cron, zone   string
	isConfigured bool
	nextAt       time.Time

	lastAt       time.Time // zero before the first run
	lastEventID  string
	lastPosition int64
	recentTimes  []int64 // Unix seconds, the last run first

	// repeats counts the times in a row that were left out, because they had run before.
	repeats int

	requestedAt time.Time // zero unless a run by hand is due
	owners      []string  // each Host.Owner under which it has appended runs
}

// hasDefinition reports whether the state was stored with a schedule's expression and zone. Only then do the times
// that have passed count.
func (s *state) hasDefinition(opts schedule.Options) bool {
	zone := zoneOf(opts)
	isSameZone := s.zone == zoneName(zone) || s.zone == zone.String() // Version 0.13 has stored "Local".
	return s.cron == opts.Cron && isSameZone
}

// recordRun makes a run the last one.
func (s *state) recordRun(at time.Time, run outbox.Appended, owner string) {
	s.lastAt = at
	s.lastEventID = run.ID
	s.lastPosition = run.Position
	s.recentTimes = append([]int64{at.Unix()}, s.recentTimes[:min(len(s.recentTimes), maxRecentTimes-1)]...)
	s.repeats = 0

	if !slices.Contains(s.owners, owner) {
		s.owners = append([]string{owner}, s.owners...)
	}
}

// readState reads a schedule's row.
func readState(ctx context.Context, q store.Querier, name string) (s state, err error) {
	const query = `
		SELECT cron, zone, configured, next_at, last_at, last_event_id, last_position, recent_times, repeats,
			coalesce(requested_at, 0), owners
		FROM outlog_schedules
		WHERE name = ?`

	var nextAt, lastAt, requestedAt int64
	var recentTimes, owners []byte
	found, err := store.Found(q.QueryRowContext(ctx, query, name), &s.cron, &s.zone, &s.isConfigured, &nextAt, &lastAt,
		&s.lastEventID, &s.lastPosition, &recentTimes, &s.repeats, &requestedAt, &owners)
	if err != nil {
		return state{}, err
	}
	if !found {
		return state{}, nil
	}

	s.nextAt = time.UnixMicro(nextAt)
	if lastAt != 0 {
		s.lastAt = time.UnixMicro(lastAt)
	}
	if requestedAt != 0 {
		s.requestedAt = time.UnixMicro(requestedAt)
	}
	return s, errors.Join(json.Unmarshal(recentTimes, &s.recentTimes), json.Unmarshal(owners, &s.owners))
}

// save stores the row, except requested_at and recovered, which others may have written since it was read.
func (s *state) save(ctx context.Context, tx *store.Tx, name string) error {
	const columns = `cron, zone, configured, next_at, last_at, last_event_id, last_position, recent_times, repeats, owners`
	const values = `?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11`
	const upsert = `
		INSERT INTO outlog_schedules (name, ` + columns + `) VALUES (?1, ` + values + `)
		ON CONFLICT DO UPDATE SET (` + columns + `) = (` + values + `)`

	var lastAt int64
	if !s.lastAt.IsZero() {
		lastAt = s.lastAt.UnixMicro()
	}
	_, err := tx.ExecContext(ctx, upsert, name, s.cron, s.zone, s.isConfigured, s.nextAt.UnixMicro(),
		lastAt, s.lastEventID, s.lastPosition, jsonArray(s.recentTimes), s.repeats, jsonArray(s.owners))
	return err
}

// saveAfterRun is save for a new run. That ends the request which it has answered, but not a later one.
func (s *state) saveAfterRun(ctx context.Context, tx *store.Tx, name string) error {
	const update = `UPDATE outlog_schedules SET requested_at = nullif(requested_at, ?), recovered = '[]' WHERE name = ?`

	if _, err := tx.ExecContext(ctx, update, s.requestedAt.UnixMicro(), name); err != nil {
		return err
	}
	s.requestedAt = time.Time{}
	return s.save(ctx, tx, name)
}

// selectRemoved selects the schedules that are stored as configured, and are not in the JSON array ?1.
const selectRemoved = `SELECT name FROM outlog_schedules WHERE configured AND name NOT IN (SELECT value FROM json_each(?1))`

func hasRemoved(ctx context.Context, q store.Querier, configured []string) (bool, error) {
	return store.Found(q.QueryRowContext(ctx, selectRemoved, jsonArray(configured)), new(string))
}

// markRemoved hides the schedules that the program no longer has, and forgets their failures. Their times
// stay, because a schedule that returns continues as after downtime.
func markRemoved(ctx context.Context, tx *store.Tx, configured []string) error {
	const statements = `
		DELETE FROM outlog_schedule_failures WHERE schedule IN (` + selectRemoved + `);
		UPDATE outlog_schedules SET configured = 0 WHERE name IN (` + selectRemoved + `)`

	_, err := tx.ExecContext(ctx, statements, jsonArray(configured))
	return err
}

func jsonArray[T string | int64](list []T) string {
	text, _ := json.Marshal(append([]T{}, list...)) // Strings and numbers always encode.
	return string(text)
}
