package health

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"outlog/internal/engine/parked"
	"outlog/internal/health/rules"
	"outlog/outbox"
	"outlog/store"
)

// HistoryEntry records an operator's action, the start or stop of a process, or the beginning or
// end of an incident.
type HistoryEntry struct {
	ID int64     `json:"id"`
	At time.Time `json:"at"`
	// Kind is started, stopped, trouble, recovered, notified, paused, resumed, reset, removed,
	// redriven, retried, resent or discarded.
	Kind string `json:"what"`

	// Consumer and EventID are empty if the entry is not about a consumer or a single event.
	Consumer string `json:"consumer"`
	EventID  string `json:"event_id"`
	Detail   string `json:"detail"`

	// User is the operator's name, if it is known.
	User string `json:"user,omitempty"`
	// Via says whether a command, the console or the program has acted, if that is known.
	Via parked.Channel `json:"via,omitempty"`
	// Events is the number of events that a bulk action has changed.
	Events int64 `json:"events,omitempty"`
	// IsCorrection is true for a retry with a corrected payload, until its event is pruned.
	IsCorrection bool `json:"corrected,omitempty"`
	// Incident is set for the kinds trouble and recovered.
	Incident *Key `json:"incident,omitempty"`
}

// IsRunNow reports whether an operator has asked for a run of a schedule. That is stored as a resend without a consumer.
func (e HistoryEntry) IsRunNow() bool { return e.Kind == "resent" && e.Consumer == "" }

// Actor returns the user and the channel for people.
func (e HistoryEntry) Actor() string { return parked.DescribeActor(e.User, e.Via) }

// entryKindNotified is the kind of the history entry for a notification that was sent.
const entryKindNotified = "notified"

// HealthyHeadline is the summary of a log in which nothing needs attention.
const HealthyHeadline = "Events are flowing."

// lastMessageWasAlarm reports whether the last notification in the history was about a problem, and
// not an all-clear. Older logs store only a notification's summary, in the column error. So the
// query compares it with the current and the former text of an all-clear.
func lastMessageWasAlarm(ctx context.Context, q store.Querier) (wasAlarm bool, err error) {
	const query = `
		SELECT error NOT IN (?, 'Events move.')
		FROM outlog_attempts INDEXED BY outlog_attempts_history
		WHERE ` + isHistorySQL + ` AND outcome = 'notified'
		ORDER BY id DESC
		LIMIT 1`

	_, err = store.Found(q.QueryRowContext(ctx, query, HealthyHeadline), &wasAlarm)
	return wasAlarm, err
}

// isHistorySQL selects the rows of outlog_attempts that are history entries. It is the condition of
// the partial index outlog_attempts_history.
const isHistorySQL = `outcome <> 'failed' AND (outcome <> 'reset' OR event_id = '') AND part_of = 0`

// AppendHistory adds an entry to the history. It does nothing if the same entry is among the last
// 1,000 rows, so a write with an unknown result can be repeated.
func AppendHistory(ctx context.Context, tx outbox.Execer, at time.Time, kind, detail string) error {
	// The history shares the table of attempts: outcome holds the kind, and error the detail.
	const insert = `
		INSERT INTO outlog_attempts (at, outcome, error)
		SELECT ?1, ?2, ?3
		WHERE NOT EXISTS (
			SELECT 1 FROM outlog_attempts
			WHERE id > (SELECT max(id) FROM outlog_attempts) - 1000 AND at = ?1 AND outcome = ?2 AND error = ?3)`

	_, err := tx.ExecContext(ctx, insert, at.UnixMicro(), kind, detail)
	if err != nil {
		return fmt.Errorf("add an entry to the history: %w", err)
	}
	return nil
}

// ReadHistory returns the newest limit entries with an id above afterID, oldest first. A bulk
// action is one entry.
func ReadHistory(ctx context.Context, db *store.Engine, afterID int64, limit int) ([]HistoryEntry, error) {
	// The history shares the table of attempts: outcome holds an entry's kind, and error its detail.
	const query = `
		SELECT * FROM (
			SELECT id, at, outcome, consumer, event_id, error, actor, via, events, payload IS NOT NULL, incident
			FROM outlog_attempts
			WHERE id > ? AND ` + isHistorySQL + `
			ORDER BY id DESC
			LIMIT ?)
		ORDER BY id`

	entries, err := store.All(ctx, db.Reader(), scanHistoryEntry, query, afterID, limit)
	if err != nil {
		return nil, fmt.Errorf("read history: %w", err)
	}
	return entries, nil
}

func scanHistoryEntry(rows *sql.Rows, e *HistoryEntry) error {
	var at int64
	var incidentJSON string
	err := rows.Scan(&e.ID, &at, &e.Kind, &e.Consumer, &e.EventID, &e.Detail, &e.User, &e.Via, &e.Events,
		&e.IsCorrection, &incidentJSON)
	if err != nil {
		return err
	}

	e.At = time.UnixMicro(at).UTC()
	if incidentJSON == "" {
		return nil
	}
	return json.Unmarshal([]byte(incidentJSON), &e.Incident)
}

// AppendToHistory records the beginning or the end of an incident in the history. It does nothing
// if that is already the incident's latest entry, so a write with an unknown result can be repeated.
func (c Change) AppendToHistory(ctx context.Context, tx outbox.Execer) error {
	// The history shares the table of attempts: outcome holds the kind, and error the detail.
	const insert = `
		INSERT INTO outlog_attempts (at, outcome, error, incident, consumer)
		SELECT ?1, ?2, ?3, ?4, ?5
		WHERE NOT EXISTS (
			SELECT 1
			FROM (
				SELECT at, outcome FROM outlog_attempts
				WHERE id > (SELECT max(id) FROM outlog_attempts) - 1000 AND incident = ?4
				ORDER BY id DESC
				LIMIT 1)
			WHERE at = ?1 AND outcome = ?2)`

	at, kind := c.Since, "trouble"
	if !c.Ended.IsZero() {
		at, kind = c.Ended, "recovered"
	}
	keyJSON, err := json.Marshal(storedIncidentKey{Key: c.Key, Topic: c.topic})
	if err != nil {
		return err
	}
	name, isConsumer := c.Consumer()
	if !isConsumer {
		name = ""
	}

	_, err = tx.ExecContext(ctx, insert, at.UnixMicro(), kind, c.Component+": "+c.Detail, string(keyJSON), name)
	return err
}

// storedIncidentKey is the JSON in the column outlog_attempts.incident.
type storedIncidentKey struct {
	Key
	Topic rules.Topic `json:"topic"`
}

// ReadOpenIncidents returns the incidents whose latest history entry is a beginning. An incident
// counts as notified if any notification was sent after that entry.
func ReadOpenIncidents(ctx context.Context, q store.Querier) ([]Incident, error) {
	const fromHistory = `FROM outlog_attempts INDEXED BY outlog_attempts_history WHERE ` + isHistorySQL
	const lastNotificationID = `(SELECT coalesce(max(id), 0) ` + fromHistory + ` AND outcome = 'notified')`

	// SQLite takes the other columns from the row with max(id). The entry "trouble" is a beginning.
	const query = `
		SELECT incident, at, error AS detail, latest_id < ` + lastNotificationID + ` AS notified
		FROM (
			SELECT max(id) AS latest_id, incident, at, error, outcome
			` + fromHistory + ` AND incident <> ''
			GROUP BY incident)
		WHERE outcome = 'trouble'
		ORDER BY latest_id`

	return store.All(ctx, q, scanOpenIncident, query)
}

// scanOpenIncident reads an incident that an earlier process has left open in the history.
func scanOpenIncident(rows *sql.Rows, incident *Incident) error {
	var keyJSON []byte
	var since int64
	if err := rows.Scan(&keyJSON, &since, &incident.Detail, &incident.Notified); err != nil {
		return err
	}
	var stored storedIncidentKey
	if err := json.Unmarshal(keyJSON, &stored); err != nil {
		return err
	}

	incident.Key = stored.Key
	incident.topic = stored.Topic
	incident.Since = time.UnixMicro(since).UTC()
	incident.Detail = strings.TrimPrefix(incident.Detail, incident.Component+": ")
	incident.Restored = true
	return nil
}

// CountCrashes counts the processes that have started since a time, and have ended without a clean
// stop. hasOwner says whether the latest process is still running. Only the last 100 history
// entries are examined.
func CountCrashes(ctx context.Context, db *store.Engine, since time.Time, hasOwner bool) (crashes int, err error) {
	entries, err := ReadHistory(ctx, db, 0, 100)
	if err != nil {
		return 0, err
	}

	// The loop goes back in time, so it sees a process's stop before its start. A start without a
	// stop is a crash, except for the process that is still running.
	isRunningOrStopped := hasOwner
	for _, entry := range slices.Backward(entries) {
		if entry.At.Before(since) {
			break
		}

		switch entry.Kind {
		case "stopped":
			isRunningOrStopped = true
		case "started":
			if !isRunningOrStopped {
				crashes++
			}
			isRunningOrStopped = false
		}
	}
	return crashes, nil
}

// maxEntriesSearched limits how far back in the history a health check searches.
const maxEntriesSearched = 1000

// readLastResume returns when an operator last resumed a consumer. It returns the zero time if the
// consumer's last maxEntriesSearched history entries have no resume.
func readLastResume(ctx context.Context, q store.Querier, name string) (time.Time, error) {
	const query = `
		SELECT at
		FROM (
			SELECT id, at, outcome
			FROM outlog_attempts INDEXED BY outlog_attempts_event
			WHERE consumer = ? AND event_id = ''
			ORDER BY id DESC
			LIMIT ?)
		WHERE outcome = 'resumed'
		ORDER BY id DESC
		LIMIT 1`

	var at int64
	found, err := store.Found(q.QueryRowContext(ctx, query, name, maxEntriesSearched), &at)
	if err != nil {
		return time.Time{}, err
	}
	if !found {
		return time.Time{}, nil
	}
	return time.UnixMicro(at), nil
}

// readDowntime returns how long outlog has been stopped since a time. It adds up the periods from
// each clean stop to the next start. Crashes do not count, because their time is not known.
func readDowntime(ctx context.Context, q store.Querier, since time.Time) (time.Duration, error) {
	const query = `
		SELECT coalesce(sum(max(0, next_at - at)), 0)
		FROM (
			SELECT at, outcome, lead(at) OVER (ORDER BY id) AS next_at
			FROM (
				SELECT id, at, outcome
				FROM outlog_attempts INDEXED BY outlog_attempts_event
				WHERE consumer = '' AND event_id = ''
				ORDER BY id DESC
				LIMIT ?2)
			WHERE outcome IN ('started', 'stopped'))
		WHERE outcome = 'stopped' AND at >= ?1`

	var micros int64
	err := q.QueryRowContext(ctx, query, since.UnixMicro(), maxEntriesSearched).Scan(&micros)
	return time.Duration(micros) * time.Microsecond, err
}
