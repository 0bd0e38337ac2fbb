// Package capturestate reads the stored state of captured tables, and records an operator's actions
// on them. It is separate from package capture, which scans the tables, so that commands and the
// console do not depend on the code that reads an application's file.
package capturestate

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/engine/parked"
	"outlog/internal/health"
	"outlog/store"
)

// State is the state of a captured table.
type State string

// The states of a table.
const (
	Starting    State = "starting" // The first scan after a start or a wait has not ended.
	Watching    State = "watching" // The last scan was complete.
	Waiting     State = "waiting"  // The table is missing, or a migration may be in progress.
	NeedsAccept State = "held"     // Most rows are gone, and their deletions wait for an operator.
	Failing     State = "failing"  // The table cannot be read, or its changes cannot be stored.
)

// Table is the stored status of a captured table.
type Table struct {
	Name string `json:"table"`
	As   string `json:"as"`

	// Listed is false if the table was no longer configured at the last start.
	Listed bool   `json:"listed"`
	State  State  `json:"state"`            // The state that the service last reported.
	Reason string `json:"reason,omitempty"` // It explains the state, or lists dropped columns.
	Rows   int64  `json:"rows"`             // The number of rows in the copy.

	// Since is when the first scan began. Earlier changes are unknown.
	Since       *time.Time `json:"since"`
	ScannedAt   *time.Time `json:"scanned_at"` // When the last complete scan ended.
	ScanSeconds float64    `json:"scan_seconds"`

	HeldDeletions     int64 `json:"held_deletions"`     // These deletions wait for Accept.
	AcceptedDeletions int64 `json:"accepted_deletions"` // The next scan may send this many.
	Resending         bool  `json:"resending"`

	// AllColumns are the columns that `columns: all` stands for.
	AllColumns []string `json:"all_columns,omitempty"`
}

// Label returns the state as it is shown to users. running is true if the service is running.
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

// Note returns the text that is shown next to the state: Reason, or else an operator's pending
// request. In the state NeedsAccept, an acceptance makes Reason outdated, so it is shown instead.
func (t Table) Note() string {
	switch {
	case t.AcceptedDeletions > 0 && (t.State == NeedsAccept || t.Reason == ""):
		return "the deletion of " + human.Count(t.AcceptedDeletions, "row", "rows") + " is accepted, and not yet sent in full"
	case t.Resending && t.Reason == "":
		return "a snapshot is requested, and not yet sent in full"
	}
	return t.Reason
}

// Component returns the name of a table in health reports.
func Component(table string) string { return health.Stage(health.TableStage, table) }

// Record is a table's row in capture_tables; capture/schema.sql explains each column.
type Record struct {
	Table
	ID                   int64
	LogFileID, FirstScan string
	Layouts              []Layout
	SchemaVersion        sql.NullInt64
}

// Layout names the values of a row in the copy.
type Layout struct {
	Columns  []string `json:"columns"`
	KeyCount int      `json:"keys"` // The key consists of the first KeyCount columns.

	// RenamedTo has each column's name after later renames, or "" if the column was dropped. It is
	// nil if the names in Columns are still current.
	RenamedTo []string `json:"now,omitempty"`

	// AppliedRenames has the entries of the `renamed` setting that must not be applied again. It
	// covers all layouts of a table, and is stored only in the first.
	AppliedRenames map[string]string `json:"applied,omitzero"`
}

// CurrentNames returns the names of the columns after all known renames.
func (l Layout) CurrentNames() []string {
	if l.RenamedTo != nil {
		return l.RenamedTo
	}
	return l.Columns
}

// Equal reports whether two layouts have the same columns and key.
func (l Layout) Equal(other Layout) bool {
	return l.KeyCount == other.KeyCount && slices.Equal(l.Columns, other.Columns)
}

// ReadRecords returns the records of all tables, sorted by name.
func ReadRecords(ctx context.Context, q store.Querier) ([]Record, error) {
	return readRecords(ctx, q, `ORDER BY name`)
}

// ReadRecord returns the record with the given id, or ErrUnknownTable.
func ReadRecord(ctx context.Context, q store.Querier, id int64) (Record, error) {
	list, err := readRecords(ctx, q, `WHERE id = ?`, id)
	if err != nil {
		return Record{}, err
	}
	if len(list) == 0 {
		return Record{}, ErrUnknownTable
	}
	return list[0], nil
}

// ReadRequests returns the records with accepted deletions or a requested snapshot, keyed by id.
func ReadRequests(ctx context.Context, q store.Querier) (map[int64]Record, error) {
	list, err := readRecords(ctx, q, `WHERE accepted > 0 OR resend_after IS NOT NULL`)
	byID := map[int64]Record{}
	for _, r := range list {
		byID[r.ID] = r
	}
	return byID, err
}

func readRecords(ctx context.Context, q store.Querier, clause string, args ...any) ([]Record, error) {
	list, err := store.All(ctx, q, scanRecord, `
		SELECT id, name, event_name, listed, log_file, coalesce(all_columns, 'null'), layouts,
			coalesce(first_scan, ''), begun_at, row_count, schema_version, scanned_at, scan_micros / 1e6,
			state, reason, held, accepted, resend_after IS NOT NULL
		FROM capture_tables `+clause,
		args...)
	if err != nil {
		return nil, fmt.Errorf("read the list of captured tables: %w", err)
	}
	return list, nil
}

func scanRecord(rows *sql.Rows, r *Record) error {
	var begunAt, scannedAt int64
	var columnsJSON, layoutsJSON []byte
	err := rows.Scan(&r.ID, &r.Name, &r.As, &r.Listed, &r.LogFileID, &columnsJSON, &layoutsJSON,
		&r.FirstScan, &begunAt, &r.Rows, &r.SchemaVersion, &scannedAt, &r.ScanSeconds,
		&r.State, &r.Reason, &r.HeldDeletions, &r.AcceptedDeletions, &r.Resending)
	if err != nil {
		return err
	}

	r.Since = timeFromMicros(begunAt)
	r.ScannedAt = timeFromMicros(scannedAt)
	if err := json.Unmarshal(columnsJSON, &r.AllColumns); err != nil {
		return err
	}
	return json.Unmarshal(layoutsJSON, &r.Layouts)
}

func timeFromMicros(micros int64) *time.Time {
	if micros == 0 {
		return nil
	}
	return new(time.UnixMicro(micros).UTC())
}

// RecordOf returns the record of a table, or the zero value if there is none.
func RecordOf(all []Record, table string) Record {
	for _, r := range all {
		if SameName(r.Name, table) {
			return r
		}
	}
	return Record{}
}

// List returns the captured tables, sorted by name. It also accepts a log without capture_tables.
func List(ctx context.Context, q store.Querier) ([]Table, error) {
	records, err := RecordsIfAny(ctx, q)
	var tables []Table
	for _, r := range records {
		tables = append(tables, r.Table)
	}
	return tables, err
}

// RecordsIfAny is like ReadRecords, but returns nil if the log is too old to have capture_tables.
func RecordsIfAny(ctx context.Context, q store.Querier) ([]Record, error) {
	exists, err := parked.HasTable(ctx, q, "capture_tables")
	if err != nil {
		return nil, err
	}
	if !exists {
		return nil, nil
	}
	return ReadRecords(ctx, q)
}

// SameName compares names as SQLite does, which ignores the case of ASCII letters only.
func SameName(a, b string) bool {
	return len(a) == len(b) && strings.EqualFold(a, b) && FoldName(a) == FoldName(b)
}

// FoldName converts ASCII letters to lower case, so that a name can be used as a map key.
func FoldName(name string) string {
	return strings.Map(func(r rune) rune {
		if 'A' <= r && r <= 'Z' {
			return r + 'a' - 'A'
		}
		return r
	}, name)
}
