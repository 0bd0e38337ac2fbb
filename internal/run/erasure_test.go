package run

import (
	"database/sql"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/delivery"
	"outlog/internal/health"
	"outlog/internal/run/check"
	"outlog/internal/run/intake"
	"outlog/node"
	"outlog/store"
)

// markers returns the words of the form PREFIX-kind-number in all files of a directory.
func markers(t *testing.T, dir, prefix string) (found []string) {
	pattern := regexp.MustCompile(prefix + `-[a-z]+-\d+`)
	require.NoError(t, filepath.WalkDir(dir, func(path string, entry os.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		for _, word := range pattern.FindAll(data, -1) {
			found = append(found, string(word))
		}
		return err
	}))
	slices.Sort(found)
	return slices.Compact(found)
}

// TestForgottenDataIsInNoFile: every value that must go is a marker that begins with "gone". The receiver
// quotes each request, and its URL has the aggregate id. The operator acts ten hours after the events,
// so those texts are younger than forget when their events are forgotten.
func TestForgottenDataIsInNoFile(t *testing.T) {
	t.Parallel()
	a, ctx := newApp(t), t.Context()
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	var fixed atomic.Bool
	crm := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		body, _ := io.ReadAll(q.Body)
		text := string(body)
		refused := strings.Contains(text, `"Bad"`) && !fixed.Load()
		if refused || strings.Contains(text, `"Hopeless"`) {
			w.WriteHeader(http.StatusUnprocessableEntity)
		}
		fmt.Fprint(w, q.URL, text)
	}))
	defer crm.Close()
	var later time.Duration
	config := func(more string) *Config {
		c := a.config(more + "capture:\n  users: { columns: [email], key: name, deletions: send }\n" +
			"deliver:\n  crm: { webhook: '" + crm.URL + "/{aggregate_id}', types: [Good, Bad, Hopeless], attempts: 1 }\n")
		c.Options.Now = func() time.Time { return time.Now().Add(later) }
		return c
	}
	dir := config("").Dir
	operate := func(do func(db *store.DB)) {
		db, err := store.Open(ctx, store.Options{Path: node.DatabasePath(dir), Migrations: []store.Migrations{intake.Migrations}, Now: config("").Options.Now})
		require.NoError(t, err)
		do(db)
		require.NoError(t, db.Close())
	}
	marker := func(kind string) string {
		return fmt.Sprintf("gone-%s-%d%s", kind, random.Uint32(), strings.Repeat("x", random.IntN(60)))
	}

	a.exec(`CREATE TABLE users (token TEXT PRIMARY KEY, name TEXT UNIQUE, email TEXT) WITHOUT ROWID`)
	a.exec(`INSERT INTO users VALUES (?, 'kept-name-1', 'kept-email-1')`, marker("token"))
	a.emit("kept-order-1", "Hopeless", `"kept-payload-1"`)
	for range 3 {
		for range 20 {
			a.emit(marker("order"), []string{"Good", "Bad"}[random.IntN(2)], `"`+marker("payload")+`"`)
		}
		a.emit(marker("invalid"), "", `"`+marker("payload")+`"`)
		var values []any
		for range 200 {
			values = append(values, marker("token"), marker("name"), marker("email"))
		}
		a.exec(`INSERT INTO users VALUES (?, ?, ?)`+strings.Repeat(`, (?, ?, ?)`, 199), values...)
		once(t, config(""))
	}
	a.exec(`DELETE FROM users WHERE name GLOB 'gone-*'`)
	once(t, config(""))
	operate(func(db *store.DB) {
		n, err := intake.Discard(ctx, db.Engine(), "", marker("reason"))
		require.NoError(t, err)
		require.EqualValues(t, 3, n)
		require.NoError(t, db.Update(ctx, func(tx *store.Tx) error {
			return health.AppendHistory(ctx, tx, tx.Now(), "trouble", marker("incident"))
		}))
	})

	later = 10 * time.Hour
	operate(func(db *store.DB) {
		ids := func(eventType string) []string {
			list, err := store.All(ctx, db.Reader(), func(r *sql.Rows, id *string) error { return r.Scan(id) }, `SELECT event_id FROM outbox WHERE type = ?`, eventType)
			require.NoError(t, err)
			require.Greater(t, len(list), 10)
			return list
		}
		for _, id := range ids("Good")[:5] {
			sent, err := admin.Resend(ctx, db.Engine(), "crm", id, marker("reason"))
			require.NoError(t, err)
			require.True(t, sent)
		}
		for i, id := range ids("Bad")[:8] {
			var err error
			if i%2 == 0 {
				_, err = admin.Discard(ctx, db.Engine(), admin.Selector{EventID: id}, marker("reason"))
			} else {
				_, err = admin.Correct(ctx, db.Engine(), id, "crm", []byte(`"`+marker("corrected")+`"`), marker("reason"))
			}
			require.NoError(t, err)
		}
		_, err := admin.Redrive(ctx, db.Engine(), admin.Selector{Consumer: "crm", Filter: &delivery.Filter{Type: "Bad"}}, marker("reason"))
		require.NoError(t, err)
		require.NoError(t, db.Update(ctx, func(tx *store.Tx) error { return health.AppendHistory(ctx, tx, tx.Now(), "trouble", "kept-incident-1") }))
	})
	fixed.Store(true)
	require.EqualValues(t, 1, once(t, config("")).Targets[0].Dead)
	before := strings.Join(markers(t, dir, "gone"), " ")
	for _, kind := range []string{"order", "payload", "invalid", "name", "email", "reason", "incident", "corrected"} {
		require.Contains(t, before, "gone-"+kind)
	}
	require.NotContains(t, before, "gone-token")

	later = 25 * time.Hour
	once(t, config("retention: 1h\nforget: 1d\n"))
	require.Empty(t, markers(t, dir, "gone"))
	require.Equal(t, []string{"kept-email-1", "kept-incident-1", "kept-name-1", "kept-order-1", "kept-payload-1"}, markers(t, dir, "kept"))
	operate(func(db *store.DB) {
		var discards int
		var failure string
		require.NoError(t, db.Reader().QueryRow(`SELECT count(*), (SELECT group_concat(error) FROM outlog_attempts WHERE outcome = 'failed')
			FROM outlog_attempts WHERE outcome = 'discarded' AND event_id <> ''`).Scan(&discards, &failure))
		require.Equal(t, 4, discards, "the history keeps what was given up")
		require.Contains(t, failure, "kept-order-1", "a dead event keeps its errors")
	})
}

// TestCheckReportsRetainedValues of columns that are not captured.
func TestCheckReportsRetainedValues(t *testing.T) {
	a := newApp(t)
	a.exec(`CREATE TABLE cards (number INTEGER PRIMARY KEY, name TEXT UNIQUE, owner, phone); INSERT INTO cards VALUES (4111, 'a', 'b', 'c');
		CREATE TABLE logins (token TEXT PRIMARY KEY, name TEXT UNIQUE, owner) WITHOUT ROWID`)
	config := func(columns string) *Config {
		return a.config("capture:\n  cards: { key: name, columns: [" + columns + "] }\n  logins: { key: name, columns: [owner] }\n")
	}
	once(t, config("owner, phone"))
	report, err := check.Config(t.Context(), config("owner").Config)
	require.NoError(t, err)
	advice := fmt.Sprint(report.Capture[0].Advice, report.Capture[1].Advice)
	require.Contains(t, advice, "the column number is in no event, but outlog's copy")
	require.Contains(t, advice, "until retention deletes them: phone")
	require.Contains(t, advice, "before-migration-* have the values of token")
}
