package backups

import (
	"context"
	"database/sql"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/logrow"
	"outlog/internal/base/platform"
	"outlog/internal/base/relayrow"
	"outlog/store"
)

// LitestreamTable is in each database that Litestream has replicated.
const LitestreamTable = "_litestream_seq"

// Contents describes an SQLite file: a log of any release, or an application's file. For the latter, only Tables is set.
type Contents struct {
	Tables []string

	LogID     string
	CreatedAt time.Time
	IsMirror  bool
	IsRunLog  bool // The log belongs to `outlog run`.
	Progress
}

// Progress says how far a log has come. A restored log must not give out these numbers again.
type Progress struct {
	Head        int64     `json:"head"`                   // the position of the last event
	LastEventAt time.Time `json:"last_event_at,omitzero"` // zero if the log has no event
	Sequence    int64     `json:"sequence"`               // The next event gets a higher position.
	// LastRow is the number of the last imported row, or 0 unless the log reads exactly one file.
	LastRow int64 `json:"last_row,omitempty"`
}

// HasLog reports whether the file has a log.
func (c Contents) HasLog() bool { return c.LogID != "" }

// HasTable reports whether the file has a table. As in SQLite, the case of the name does not matter.
func (c Contents) HasTable(name string) bool {
	return slices.ContainsFunc(c.Tables, func(table string) bool { return strings.EqualFold(table, name) })
}

// MayHaveLog reports whether a file has the log with an id. It also returns true if the file cannot be read.
func MayHaveLog(ctx context.Context, path, logID string) bool {
	if !platform.Exists(path) {
		return false
	}
	contents, err := ReadContents(ctx, path)
	if err != nil {
		return true
	}
	return contents.LogID == logID
}

// ReadContents describes an SQLite file without changing it.
func ReadContents(ctx context.Context, path string) (Contents, error) {
	db, err := OpenToRead(path)
	if err != nil {
		return Contents{}, err
	}
	defer db.Close()

	var c Contents
	if c.Tables, err = TableNames(ctx, db); err != nil {
		return Contents{}, err
	}
	if !c.HasTable(logrow.Table) {
		return c, nil
	}

	const query = `
		SELECT log_id, created_at, ` + relayrow.IsMirrorSQL + `,
			max(coalesce((SELECT max(position) FROM outbox), 0), pruned_through),
			(SELECT created_at FROM outbox ORDER BY position DESC LIMIT 1),
			coalesce((SELECT max(seq) FROM sqlite_sequence WHERE name = 'outbox'), 0)
		FROM ` + logrow.RowSQL
	var createdAt int64
	var lastEventAt sql.NullInt64
	err = db.QueryRowContext(ctx, query).Scan(&c.LogID, &createdAt, &c.IsMirror, &c.Head, &lastEventAt, &c.Sequence)
	if err != nil {
		return Contents{}, err
	}
	c.CreatedAt = time.UnixMicro(createdAt).UTC()
	if lastEventAt.Valid {
		c.LastEventAt = time.UnixMicro(lastEventAt.Int64).UTC()
	}

	c.IsRunLog = c.HasTable(logrow.RunLogTable)
	if !c.IsRunLog {
		return c, nil
	}
	err = db.QueryRowContext(ctx, `SELECT iif(count(*) = 1, max(number), 0) FROM intake_sources`).Scan(&c.LastRow)
	return c, err
}

// ReadSequence returns the highest number that a table has given out, or 0 if it is missing or has no AUTOINCREMENT.
func ReadSequence(ctx context.Context, path, table string) (int64, error) {
	db, err := OpenToRead(path)
	if err != nil {
		return 0, err
	}
	defer db.Close()

	tables, err := TableNames(ctx, db)
	if err != nil {
		return 0, err
	}
	if !slices.Contains(tables, "sqlite_sequence") {
		return 0, nil
	}
	return QuerySequence(ctx, db, table)
}

// QuerySequence is like ReadSequence for an open database that has the table sqlite_sequence.
func QuerySequence(ctx context.Context, db *sql.DB, table string) (sequence int64, err error) {
	const query = `SELECT coalesce(max(seq), 0) FROM sqlite_sequence WHERE name = ? COLLATE NOCASE`
	err = db.QueryRowContext(ctx, query, table).Scan(&sequence)
	return sequence, err
}

// TableNames returns the tables of a database.
func TableNames(ctx context.Context, db *sql.DB) ([]string, error) {
	return QueryTexts(ctx, db, `SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY name`)
}

// QueryTexts returns the result of a query with one column.
func QueryTexts(ctx context.Context, db *sql.DB, query string) ([]string, error) {
	scan := func(rows *sql.Rows, text *string) error { return rows.Scan(text) }
	return store.All(ctx, db, scan, query)
}

// OpenToRead opens any SQLite file. It takes no lock that could block a writer, and creates no -wal.
func OpenToRead(path string) (*sql.DB, error) { return open(path, ReadOnlyMode(path)) }

// ReadOnlyMode returns the parameters of the URI with which OpenToRead opens a file.
func ReadOnlyMode(path string) string {
	// SQLite would delete the -wal of an empty file.
	hasWAL := platform.Exists(platform.Resolve(path)+"-wal") && platform.JournalFormat(path) > platform.RollbackJournal
	if hasWAL {
		return "mode=ro"
	}
	return "mode=ro&immutable=1"
}

// OpenToWrite opens any SQLite file that exists.
func OpenToWrite(path string) (*sql.DB, error) { return open(path, "mode=rw") }

func open(path, parameters string) (*sql.DB, error) {
	db, err := sql.Open("sqlite", platform.FileURI(path)+"?_pragma=busy_timeout(5000)&"+parameters)
	if err != nil {
		return nil, err
	}
	db.SetMaxOpenConns(1)
	return db, nil
}
