package health

import (
	"context"
	"database/sql"
	"encoding/json"
	"strings"
	"time"

	"outlog/internal/engine/parked"
	"outlog/internal/health/rules"
	"outlog/outbox"
	"outlog/store"
)

// storedIncidentKey is the JSON that identifies an incident in outlog_incidents and in the history.
type storedIncidentKey struct {
	Key
	Topic rules.Topic `json:"topic"`
}

// store opens or closes an incident, and adds that to the history. It does nothing if the incident is in that state
// already, so a write with an unknown result can be repeated.
func (c Change) store(ctx context.Context, tx outbox.Execer) error {
	const openIncident = `INSERT OR IGNORE INTO outlog_incidents (incident, since, notified) VALUES (?, ?, 0)`
	const closeIncident = `DELETE FROM outlog_incidents WHERE incident = ?`
	const addToHistory = `INSERT INTO outlog_attempts (at, outcome, error, incident, consumer) VALUES (?, ?, ?, ?, ?)`

	key, err := json.Marshal(storedIncidentKey{Key: c.Key, Topic: c.topic})
	if err != nil {
		return err
	}

	var changed int64
	at, verb := c.Since, parked.VerbTrouble
	if c.Ended.IsZero() {
		changed, err = store.Affected(tx.ExecContext(ctx, openIncident, string(key), at.UnixMicro()))
	} else {
		at, verb = c.Ended, parked.VerbRecovered
		changed, err = store.Affected(tx.ExecContext(ctx, closeIncident, string(key)))
	}
	if err != nil {
		return err
	}
	if changed == 0 {
		return nil
	}

	name, isConsumer := c.Consumer()
	if !isConsumer {
		name = ""
	}
	_, err = tx.ExecContext(ctx, addToHistory, at.UnixMicro(), string(verb), c.Component+": "+c.Detail, string(key), name)
	return err
}

// storeNotification records that a notification was sent while the open incidents lasted.
func storeNotification(ctx context.Context, tx outbox.Execer, at time.Time, summary string) error {
	if _, err := tx.ExecContext(ctx, `UPDATE outlog_incidents SET notified = 1 WHERE NOT notified`); err != nil {
		return err
	}
	return AppendHistory(ctx, tx, at, parked.VerbNotified, summary)
}

// readOpenIncidents returns the incidents that an earlier process has left open. Their texts are from the history, and
// may be missing.
func readOpenIncidents(ctx context.Context, q store.Querier) ([]Incident, error) {
	const query = `
		SELECT incident, since, notified, coalesce((
			SELECT error FROM outlog_attempts h INDEXED BY outlog_attempts_history
			WHERE ` + isHistorySQL + ` AND h.incident = i.incident
			ORDER BY id DESC LIMIT 1), '')
		FROM outlog_incidents i
		ORDER BY rowid`

	return store.All(ctx, q, scanOpenIncident, query)
}

func scanOpenIncident(rows *sql.Rows, incident *Incident) error {
	var keyJSON []byte
	var since int64
	if err := rows.Scan(&keyJSON, &since, &incident.Notified, &incident.Detail); err != nil {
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
