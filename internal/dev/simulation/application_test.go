//go:build unix

package simulation

import (
	"database/sql"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/run/appfile"
	"outlog/store"
)

// appProfile is how an application uses SQLite and the column event_id.
type appProfile struct {
	journal string
	options string // of the URI; "": the default locks
	key     func(n int) any
}

func randomKey(n int) any { return fmt.Sprintf("%032x", uint64(n+2)*0x9e3779b97f4a7c15) }

var appProfiles = []appProfile{
	{"wal", "", randomKey},
	{"delete", "&vfs=unix-dotfile", func(n int) any { return n }},
	{"wal", "", func(int) any { return nil }},
	{"delete", "", randomKey},
	{"wal", "", func(n int) any { return fmt.Sprint("request-", n/5) }},
	{"truncate", "&vfs=unix-none", randomKey},
	{"wal", "", func(n int) any { return n % 7 }},
}

// application has one connection to a file with an outbox table.
type application struct {
	appProfile
	t            *testing.T
	name, path   string // the name stays when the file moves
	tenant       string // "" for a listed file
	db           *sql.DB
	wroteInvalid bool
}

func newApplication(t *testing.T, path string, profile appProfile) *application {
	a := &application{appProfile: profile, t: t, name: filepath.Base(filepath.Dir(path)) + "-" + filepath.Base(path), path: path}
	a.open()
	t.Cleanup(a.close)
	table, err := appfile.Definition("sql")
	require.NoError(t, err)
	a.exec(table)
	a.exec(`ALTER TABLE outbox ADD headers TEXT`)
	a.exec(`CREATE TABLE ballast (bytes BLOB)`)
	return a
}

func (a *application) open() {
	var err error
	a.db, err = sql.Open("sqlite", "file:"+a.path+"?_pragma=busy_timeout(60000)&_pragma=cache_size(10)&_pragma=journal_mode("+a.journal+")"+a.options)
	require.NoError(a.t, err)
	a.db.SetMaxOpenConns(1)
}

func (a *application) close() { require.NoError(a.t, a.db.Close()) }

func (a *application) exec(query string, args ...any) {
	a.t.Helper()
	_, err := a.db.Exec(query, args...)
	require.NoError(a.t, err, query)
}

func (a *application) column(query string) []string {
	a.t.Helper()
	list, err := store.All(a.t.Context(), a.db, func(rows *sql.Rows, s *string) error { return rows.Scan(s) }, query)
	require.NoError(a.t, err, query)
	return list
}

// invalid makes a payload invalid when it is put in front.
const invalid = "!"

func payloadOf(n int) string { return fmt.Sprintf(`{"n":%d}`, n) }

// insert adds the row of event n. id is nil for the next one.
func (a *application) insert(id any, e *event, n int, payload string) {
	a.t.Helper()
	a.exec(`INSERT INTO outbox (id, aggregate_type, aggregate_id, type, payload, event_id) VALUES (?, 'order', ?, ?, ?, ?)`, id, e.aggregate, e.kind, payload, a.key(n))
}

// fixInvalidRows makes the invalid rows valid.
func (a *application) fixInvalidRows() {
	if a.wroteInvalid {
		a.exec(`UPDATE outbox SET payload = substr(payload, 2) WHERE payload LIKE ?`, invalid+"%")
	}
}

// events returns the ledger's index of each row in the table.
func (a *application) events() []int {
	list, err := store.All(a.t.Context(), a.db, func(rows *sql.Rows, n *int) error { return rows.Scan(n) }, `SELECT ltrim(payload, ?) ->> 'n' FROM outbox`, invalid)
	require.NoError(a.t, err)
	return list
}
