package health

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"time"

	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// HistoryEntry records an operator's action, the start or stop of a process, or the beginning or
// end of an incident.
type HistoryEntry struct {
	ID int64     `json:"id"`
	At time.Time `json:"at"`
	// Kind is a parked.Verb.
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

// Actor returns the user and the channel for people.
func (e HistoryEntry) Actor() string { return parked.DescribeActor(e.User, e.Via) }

// HealthyHeadline is the summary of a log in which nothing needs attention.
const HealthyHeadline = "Events are flowing."

// isHistorySQL selects the rows of outlog_attempts that are history entries. It is the condition of
// the partial index outlog_attempts_history.
const isHistorySQL = `outcome <> 'failed' AND (outcome <> 'reset' OR event_id = '') AND part_of = 0`

// AppendHistory adds an entry to the history. It does nothing if the same entry is among the last
// 1,000 rows, so a write with an unknown result can be repeated.
func AppendHistory(ctx context.Context, tx outbox.Execer, at time.Time, kind parked.Verb, detail string) error {
	// The history shares the table of attempts: outcome holds the kind, and error the detail.
	const insert = `
		INSERT INTO outlog_attempts (at, outcome, error)
		SELECT ?1, ?2, ?3
		WHERE NOT EXISTS (
			SELECT 1 FROM outlog_attempts
			WHERE id > (SELECT max(id) FROM outlog_attempts) - 1000 AND at = ?1 AND outcome = ?2 AND error = ?3)`

	_, err := tx.ExecContext(ctx, insert, at.UnixMicro(), string(kind), detail)
	if err != nil {
		return fmt.Errorf("add an entry to the history: %w", err)
	}
	return nil
}

// ReadHistory returns the newest limit entries with an id above afterID, oldest first. A bulk
// action is one entry.
func ReadHistory(ctx context.Context, db *store.Engine, afterID int64, limit int) ([]HistoryEntry, error) {
	const continuedEvents = `(
		SELECT coalesce(sum(events), 0) FROM outlog_attempts INDEXED BY outlog_attempts_continued
		WHERE part_of = h.id AND part_of > 0 AND event_id = '')`

	// The history shares the table of attempts: outcome holds an entry's kind, and error its detail.
	const query = `
		SELECT * FROM (
			SELECT id, at, outcome, consumer, event_id, error, actor, via, events + ` + continuedEvents + `,
				payload IS NOT NULL, incident
			FROM outlog_attempts h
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
