package retention

import (
	"context"
	"fmt"
	"time"

	"outlog/store"
)

// Any text may quote an aggregate id or a payload: an error, a response, a URL, an operator's reason.
// No text is searched. One that belongs to an event is cleared when that event is forgotten, and any
// other when it is as old as a forgotten event. The history keeps what happened, when, and by whom.

// forgottenText replaces a text that people would otherwise miss.
const forgottenText = `'[forgotten]'`

// isForgotten returns the condition that the event at a row's position is forgotten.
func isForgotten(row string) string {
	return `(` + row + `.position <= ?1 AND NOT EXISTS (SELECT 1 FROM outbox WHERE position = ` + row + `.position))`
}

// textTables returns the tables that have texts. Those about no event are old if they were written before a time.
func textTables(written time.Time) []records {
	isOld := fmt.Sprint(` < `, written.UnixMicro())
	// These entries quote nothing, and some are read again: a reset's arguments, and an alarm's summary.
	const isText = `outcome NOT IN ('started', 'stopped', 'reset', 'notified')`
	// An action on several events has the same reason as the entry of its first event.
	ofForgotten := `EXISTS (SELECT 1 FROM outlog_attempts p WHERE p.id = r.id + 1 AND p.part_of = r.id AND ` + isForgotten("p") + `)`
	return []records{{
		table: "outlog_attempts", key: []string{"id"}, event: "NULL",
		old: `(error NOT IN ('', ` + forgottenText + `) OR stack <> '' OR request <> '')
			AND iif(event_id <> '', ` + isForgotten("r") + `, (at` + isOld + ` OR ` + ofForgotten + `) AND ` + isText + `)`,
		clear: `error = iif(error = '', '', ` + forgottenText + `), stack = '', request = ''`,
	}, {
		table: "outlog_responses", key: []string{"consumer", "failed", "seq"}, event: "NULL",
		old: isForgotten("r"),
	}, {
		// The last success is also the newest of the responses, until the sweep above deletes it.
		table: "outlog_progress", key: []string{"consumer"}, event: "NULL",
		old: `last_answer <> '' AND (last_at` + isOld + `
			OR NOT last_failed AND NOT EXISTS (SELECT 1 FROM outlog_responses WHERE consumer = r.consumer AND failed = 0))`,
		clear: `last_answer = ''`,
	}, {
		// A row that is not empty tells the intake to release the rows behind it.
		table: "intake_held", key: []string{"id"}, event: "NULL",
		old:   `state = 'discarded' AND reason <> ` + forgottenText + ` AND held_at` + isOld,
		clear: `key = '', aggregate_type = '', aggregate_id = '', type = '', reason = ` + forgottenText + `, row = zeroblob(length(row) > 0)`,
	}}
}

// forgetTexts clears the texts about the events up to a mark, and the others that were written before a time.
func forgetTexts(ctx context.Context, db *store.DB, m mark, written time.Time, p *pace) error {
	for _, t := range textTables(written) {
		if _, err := t.forget(ctx, db, m, p); err != nil {
			return err
		}
	}
	return nil
}
