package capture

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"outlog/internal/health"
	"outlog/store"
)

// State says what capture does with a table.
type State string

// The states of a table.
const (
	Starting State = "starting" // the first scan of this start has not ended
	Watching State = "watching" // the last scan was complete
	Waiting  State = "waiting"  // the table is missing, or may be in a migration
	Held     State = "held"     // most rows are gone, and an operator must accept that
	Failing  State = "failing"  // the table cannot be read, or its changes cannot be stored
)

// Table is what a log knows about a captured table.
type Table struct {
	Name string `json:"table"`
	As   string `json:"as"`
	// Listed is false for a table that the configuration no longer had at the last start.
	Listed bool   `json:"listed"`
	State  State  `json:"state"`            // as the service last reported it
	Reason string `json:"reason,omitempty"` // for Waiting, Held and Failing
	Rows   int64  `json:"rows"`             // in the copy
	// Since is when the first scan began. Earlier changes are unknown.
	Since       *time.Time `json:"since"`
	ScannedAt   *time.Time `json:"scanned_at"` // when the last complete scan ended
	ScanSeconds float64    `json:"scan_seconds"`
	Deletions   int64      `json:"held_deletions"`     // that wait for Accept
	Accepted    int64      `json:"accepted_deletions"` // that the next scan may send
	Resending   bool       `json:"resending"`
	// AllColumns are the columns that `columns: all` stands for.
	AllColumns []string `json:"all_columns,omitempty"`
}

// Label returns the state for people. running says whether a service has the log.
func (t Table) Label(running bool) string {
	switch {
	case !t.Listed:
		return "removed"
	case !running:
		return "stopped"
	case t.State == Starting && t.ScannedAt == nil:
		return "first scan"
	}
	return string(t.State)
}

// Note returns why the table waits, or what else it is doing, or "".
func (t Table) Note() string {
	switch {
	case t.Accepted > 0 && (t.State == Held || t.Reason == ""):
		return "the deletion of " + health.Count(t.Accepted, "row", "rows") + " is accepted, and not yet sent in full"
	case t.Resending && t.Reason == "":
		return "a snapshot is requested, and not yet sent in full"
	}
	return t.Reason
}

// record is a table's row in capture_tables; schema.sql explains each column.
type record struct {
	Table
	id                 int64
	logFile, firstScan string
	layouts            []layout
	schema             sql.NullInt64
}

// done is the value of record.firstScan after the first scan.
const done = "done"

// kindOfNew returns the event that a row without a copy makes, or Skip.
func (r record) kindOfNew() string {
	if r.firstScan == done {
		return created
	}
	return r.firstScan
}

func readRecords(ctx context.Context, q store.Querier) ([]record, error) {
	list, err := store.All(ctx, q, func(rows *sql.Rows, r *record) error {
		var begun, scanned int64
		var columns, layouts []byte
		err := rows.Scan(&r.id, &r.Name, &r.As, &r.Listed, &r.logFile, &columns, &layouts, &r.firstScan, &begun, &r.Rows, &r.schema, &scanned, &r.ScanSeconds,
			&r.State, &r.Reason, &r.Deletions, &r.Accepted, &r.Resending)
		r.Since, r.ScannedAt = instant(begun), instant(scanned)
		return cmp.Or(err, json.Unmarshal(columns, &r.AllColumns), json.Unmarshal(layouts, &r.layouts))
	}, `SELECT id, name, event_name, listed, log_file, coalesce(all_columns, 'null'), layouts, coalesce(first_scan, ''), begun_at, row_count, schema_version, scanned_at, scan_micros / 1e6,
		state, reason, held, accepted, resend_after IS NOT NULL FROM capture_tables ORDER BY name`)
	if err != nil {
		return nil, fmt.Errorf("read the list of captured tables: %w", err)
	}
	return list, nil
}

func instant(micros int64) *time.Time {
	if micros == 0 {
		return nil
	}
	return new(time.UnixMicro(micros).UTC())
}

// recordOf returns the record of a table, or an empty one.
func recordOf(all []record, table string) record {
	for _, r := range all {
		if sameName(r.Name, table) {
			return r
		}
	}
	return record{}
}

// List returns the captured tables of a log, by name. A log that cannot have any has none.
func List(ctx context.Context, q store.Querier) ([]Table, error) {
	records, err := recordsIfAny(ctx, q)
	var tables []Table
	for _, r := range records {
		tables = append(tables, r.Table)
	}
	return tables, err
}

func recordsIfAny(ctx context.Context, q store.Querier) ([]record, error) {
	if has, err := store.Found(q.QueryRowContext(ctx, `SELECT 1 FROM sqlite_schema WHERE name = 'capture_tables'`), new(int)); !has {
		return nil, err
	}
	return readRecords(ctx, q)
}

// predecessor returns the record of a table that a new one replaces, or an empty one. It is no
// longer listed, and its events had the same name, so receivers have the rows of its copy.
func predecessor(known []record, specs []Spec, s Spec) (found record) {
	for _, r := range known {
		if r.As == s.Name() && r.Since != nil && !slices.ContainsFunc(specs, func(other Spec) bool { return sameName(other.Table, r.Name) }) {
			found = r
		}
	}
	if recordOf(known, s.Table).id != 0 {
		return record{}
	}
	return found
}

// Register stores which tables the configuration of this start has. The copies of the others stay.
func Register(ctx context.Context, db *store.DB, specs []Spec) error {
	known, err := readRecords(ctx, db.Reader())
	if err != nil || len(known)+len(specs) == 0 {
		return err
	}
	err = db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE capture_tables SET listed = 0, state = 'starting', reason = ''`)
		for i := 0; i < len(specs) && err == nil; i++ {
			name := cmp.Or(predecessor(known, specs, specs[i]).Name, specs[i].Table)
			_, err = tx.ExecContext(ctx, `INSERT INTO capture_tables (name, event_name) VALUES (?3, ?2)
				ON CONFLICT DO UPDATE SET name = ?1, event_name = ?2, listed = 1`, specs[i].Table, specs[i].Name(), name)
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("store the list of captured tables: %w", err)
	}
	return nil
}
