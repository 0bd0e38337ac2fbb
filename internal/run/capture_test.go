package run

import (
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/admin/capturestate"
	"outlog/internal/dev/healthtest"
	"outlog/internal/dev/testkit"
	"outlog/internal/health"
	"outlog/internal/health/rules"
	"outlog/internal/run/capture"
	"outlog/internal/run/check"
	"outlog/internal/run/intake"
	"outlog/node"
)

// newUnchangedApp returns an application with 150 users, and without an outbox.
func newUnchangedApp(t *testing.T) *app {
	a := newApp(t)
	a.exec(`ALTER TABLE outbox RENAME TO later; CREATE TABLE users (id INTEGER PRIMARY KEY, name, password);
		WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 150) INSERT INTO users SELECT i, 'user', 'hunter2' FROM n`)
	return a
}

// awaitSymptom waits until the node's health has a symptom, and returns its reason.
func (s *runningService) awaitSymptom(symptom string) (reason node.Reason) {
	s.t.Helper()
	require.Eventually(s.t, func() bool {
		list := healthtest.Reasons(s.t, s.node)
		i := slices.IndexFunc(list, func(r node.Reason) bool { return r.Symptom == symptom })
		if i >= 0 {
			reason = list[i]
		}
		return i >= 0
	}, testkit.Limit, 10*time.Millisecond, symptom)
	return reason
}

// page requests a page of the console, with POST if there is a form.
func (s *runningService) page(path string, form url.Values) string {
	s.t.Helper()
	request := http.Get
	if form != nil {
		request = func(address string) (*http.Response, error) { return http.PostForm(address, form) }
	}
	response, err := request(s.url() + "/status/" + path)
	require.NoError(s.t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	require.NoError(s.t, err)
	return string(body)
}

// TestCaptureNeedsNoOutbox, but reads one that appears later, and misses it until outbox is false.
func TestCaptureNeedsNoOutbox(t *testing.T) {
	t.Parallel()
	a, crm := newUnchangedApp(t), newReceiver(t)
	c := a.config("capture: { users: { columns: name, as: user } }\ndeliver: { crm: { webhook: " + crm.url + ", types: [user.*, OrderPlaced] } }\n")
	s := launch(t, c)
	a.exec(`UPDATE users SET name = 'ada' WHERE id = 7`)
	require.Equal(t, []string{`{"key":{"id":7},"before":{"id":7,"name":"user"},"after":{"id":7,"name":"ada"},"changed":["name"]}`}, crm.next(t, 1))
	require.Equal(t, intake.Unused, s.intakes[0].Status().State)
	reasons := healthtest.Reasons(t, s.node)
	require.Equal(t, health.OK, health.WorstLevel(reasons))
	require.Contains(t, s.awaitSymptom(health.SymptomNewDirectory).Detail, "earlier changes are unknown")
	require.Zero(t, s.logged.With("rows cannot be imported"))

	report, err := check.Config(t.Context(), c.Config)
	require.NoError(t, err)
	require.True(t, report.OK && report.Capture[0].Rows == 150, "check works while the service runs: %+v", report)

	a.exec(`ALTER TABLE later RENAME TO outbox`)
	a.emit("1", "OrderPlaced", "1")
	require.Equal(t, []string{"1"}, crm.next(t, 1))
	a.exec(`DROP TABLE outbox`)
	require.True(t, s.awaitSourceSymptom(health.SymptomFileNotRead).NotReady)
	s.stop()
	s = launch(t, c)
	require.Contains(t, s.awaitSourceSymptom(health.SymptomFileNotRead).Advice, "outbox: false")
	s.stop()
	require.Empty(t, launch(t, a.config("outbox: false\ncapture: { users: { columns: name, as: user } }\n")).intakes)
}

func TestConsoleAcceptsDeletions(t *testing.T) {
	t.Parallel()
	a, crm := newUnchangedApp(t), newReceiver(t)
	s := launch(t, a.config("capture: { users: { columns: name } }\ndeliver: { crm: { webhook: "+crm.url+" } }\n"))
	a.exec(`DELETE FROM users WHERE id > 10`)
	reason := s.awaitSymptom(health.SymptomTableEmptied)
	require.True(t, reason.NotReady)
	require.Contains(t, reason.Advice, "`outlog capture accept users")
	require.Contains(t, s.page("", nil), "Accept deletions…")

	form := url.Values{"do": {"accept"}, "consumer": {"users"}}
	require.Contains(t, s.page("act", form), "Accept the deletion of 140 rows of users?")
	form["to"], form["confirm"] = []string{"140"}, []string{"yes"}
	require.Contains(t, s.page("act", form), "Accepted the deletion of 140 rows.")
	crm.next(t, 140)

	require.Contains(t, s.page("act", url.Values{"do": {"snapshot"}, "consumer": {"users"}, "confirm": {"yes"}}), "Sending a snapshot of users")
	require.Contains(t, crm.next(t, 10)[0], `"before":null`)
	require.Contains(t, s.page("act", url.Values{"do": {"snapshot"}, "consumer": {"other"}}), "no such captured table")
}

// TestKnownTableDoesNotPreventAStart, although a new one with the same fault does.
func TestKnownTableDoesNotPreventAStart(t *testing.T) {
	t.Parallel()
	a := newUnchangedApp(t)
	c := a.config("capture: { users: { columns: name } }\n")
	launch(t, c).stop()
	_, err := Open(t.Context(), a.config("capture: { later: { columns: typo } }\n"), Options{Logger: slog.New(slog.DiscardHandler)})
	require.ErrorContains(t, err, "has no column typo")

	a.exec(`ALTER TABLE users DROP COLUMN name; PRAGMA wal_checkpoint(TRUNCATE)`)
	require.NoError(t, os.Chtimes(filepath.Join(a.dir, "app.db"), time.Time{}, time.Now().Add(-time.Minute))) // the migration is over
	s := launch(t, c)
	reason := s.awaitSymptom(health.SymptomNotCaptured)
	require.Contains(t, reason.Detail, "has lost the captured column name")
	s.stop()

	s = launch(t, a.config("capture: { users: { columns: id, where: name > 0 } }\n"))
	reason = s.awaitSymptom(health.SymptomNotCaptured)
	require.True(t, reason.NotReady)
	require.Contains(t, reason.Detail, "no such column: name")
	s.stop()

	require.Contains(t, launch(t, a.config("capture: { later: { columns: type } }\n")).awaitSymptom(health.SymptomTableCopyKept).Advice, "`outlog capture remove users")
}

// TestCheckAnnouncesUpdates after a migration that renames the table too.
func TestCheckAnnouncesUpdates(t *testing.T) {
	t.Parallel()
	a := newUnchangedApp(t)
	once(t, a.config("capture: { users: { columns: name } }\n"))
	a.exec(`ALTER TABLE users DROP name; ALTER TABLE users ADD active DEFAULT 1; ALTER TABLE users RENAME TO people`)
	for renamed, want := range map[string]struct {
		updates int64
		advice  string
	}{
		"":                 {150, "the table has lost name and gained active"},
		"{}":               {0, "the next scan sends 0 updates"},
		"{ name: active }": {150, "the next scan sends 150 updates"},
		"{ nmae: null }":   {150, "renamed: { nmae: null } is ignored"},
	} {
		report, err := check.Config(t.Context(), a.config("capture:\n  people:\n    as: users\n    columns: active\n    renamed: "+renamed+"\n").Config)
		require.NoError(t, err)
		require.Equal(t, &want.updates, report.Capture[0].Updates, renamed)
		require.Contains(t, strings.Join(report.Capture[0].Advice, "\n"), want.advice)
	}
}

// TestCaptureWithKeyWhereAndLookup follows key, where and lookup from the file to the receiver, check and the metrics.
func TestCaptureWithKeyWhereAndLookup(t *testing.T) {
	t.Parallel()
	a, crm := newUnchangedApp(t), newReceiver(t)
	a.exec(`UPDATE users SET name = name || id; CREATE UNIQUE INDEX names ON users (name)`)
	config := func(settings string) *Config {
		return a.config("capture: { users: { columns: id, " + settings + " } }\ndeliver: { crm: { webhook: " + crm.url + " } }\n")
	}
	s := launch(t, config(`key: name, where: "id > 10", lookup: { next: "SELECT name FROM users WHERE id = :id + 1" }`))
	a.exec(`DELETE FROM users WHERE id IN (1, 11)`)
	require.Equal(t, []string{`{"key":{"name":"user11"},"before":{"name":"user11","id":11},"after":null,"changed":[],"lookup":{"next":"user12"}}`}, crm.next(t, 1))
	metrics := s.page("../metrics", nil)
	require.Contains(t, metrics, `outlog_capture_rows{table="users"} 139`)
	require.Contains(t, metrics, `outlog_capture_state{state="watching",table="users"} 1`)
	s.stop()

	for settings, want := range map[string]string{
		`where: "id > 140", deletions: ignore`: "129 rows leave the copy without a deletion",
		`key: name, where: "id < 100"`:         "sends 0 updates, 9 creations and 51 deletions",
		`key: id, where: "id > 10"`:            "139 creations and 139 deletions; the deletions wait for `outlog capture accept users`",
	} {
		report, err := check.Config(t.Context(), config(settings).Config)
		require.NoError(t, err)
		require.Contains(t, strings.Join(report.Capture[0].Advice, "\n"), want)
	}
}

// TestCheckPredictsTheNextScan, also if only the file as a whole is held.
func TestCheckPredictsTheNextScan(t *testing.T) {
	t.Parallel()
	a := newUnchangedApp(t)
	a.exec(`DELETE FROM users WHERE id > 60; CREATE TABLE others (id PRIMARY KEY); INSERT INTO others SELECT id FROM users`)
	c := a.config("capture: { users: { columns: name }, others: { columns: all } }\n")
	once(t, c)
	for _, step := range [][2]string{
		{`UPDATE users SET name = '' WHERE id < 8`, "sends 7 updates, 0 creations and 0 deletions"},
		{`DELETE FROM users WHERE id > 1; DELETE FROM others`, "59 deletions; the deletions wait for"},
	} {
		a.exec(step[0])
		report, err := check.Config(t.Context(), c.Config)
		require.NoError(t, err)
		require.Contains(t, strings.Join(report.Capture[0].Advice, "\n"), step[1])
	}
	require.False(t, once(t, c).OK())
}

func TestEmptyWhereIsRefused(t *testing.T) {
	for _, where := range []string{``, `""`, `" "`} {
		_, err := Read(write(t, "database: app.db\ncapture: { t: { columns: all, where: "+where+" } }\n"))
		require.ErrorContains(t, err, "where is empty")
	}
}

// TestFullLogShowsAsFailing, although that state cannot be stored.
func TestFullLogShowsAsFailing(t *testing.T) {
	tables := []capturestate.Table{{Name: "users", State: capturestate.Watching}, {Name: "tasks", State: capturestate.Watching}}
	tables = admin.TablesWithHealth(tables, notCapturedReasons(capture.Status{Table: "users", State: capturestate.Failing, LogUnavailable: true, Reason: "the disk is full"}))
	require.Equal(t, []capturestate.State{capturestate.Failing, capturestate.Watching}, []capturestate.State{tables[0].State, tables[1].State})
}

func TestStoredReasonHidesVariables(t *testing.T) {
	a := newUnchangedApp(t)
	t.Setenv("FOLDER", a.dir)
	c, err := Read(write(t, "database: ${FOLDER}/app.db\ncapture: { missing: { columns: all } }\n"))
	require.NoError(t, err)
	s := once(t, c)
	require.False(t, s.OK())
	require.Equal(t, "${FOLDER}/app.db has no table missing", s.Tables[0].Reason)
}

func TestHealthOfAWaitingTable(t *testing.T) {
	settling := capture.Status{State: capturestate.Waiting, Since: time.Now()}
	absent := settling
	absent.Absent = true
	after := func(d time.Duration, s capture.Status) []node.Reason {
		var w health.Watch
		began := time.Now()
		w.Begin(began, nil)
		for at := time.Duration(0); at <= d; at += rules.CheckInterval {
			w.Update(health.Facts{Now: began.Add(at)}, notCapturedReasons(s))
		}
		return w.DatedReasons(health.Facts{Now: began.Add(d)}, notCapturedReasons(s))
	}
	require.Empty(t, after(0, settling))
	require.Equal(t, health.OK, after(0, absent)[0].Level())
	for _, s := range []capture.Status{settling, absent} {
		require.Equal(t, health.Critical, health.WorstLevel(after(rules.StallTimeout, s)))
	}
	require.Contains(t, partlyCapturedReasons(capture.Status{NewColumns: []string{"token"}})[0].Detail, "are not captured: token")
}

func TestCaptureSettings(t *testing.T) {
	c, err := Read(write(t, "database: [a.db, b.db]\ncapture:\n  users: { columns: [all], as: user, database: ./b.db, renamed: { a: all, b: ~ } }\n  tasks: { columns: all, existing: send, database: a.db, renamed: {} }\n"))
	require.NoError(t, err)
	require.Equal(t, []capture.Spec{
		{Table: "users", Columns: []string{"all"}, Renamed: map[string]string{"a": "all", "b": ""}, As: "user", Existing: capture.Skip, Deletions: capture.Hold, Database: c.Databases[1]},
		{Table: "tasks", All: true, Renamed: map[string]string{}, Existing: capture.Send, Deletions: capture.Hold, Database: c.Databases[0]},
	}, c.Capture)

	for text, want := range map[string]string{
		"[users]":                                         "without a dash",
		"{ users: all }":                                  "capture.users: no columns are listed",
		"{ users: { columns: [] } }":                      "capture.users: no columns are listed",
		"{ users: { colums: all } }":                      "did you mean columns?",
		"\n  users:\n    columns: a, b":                   "outlog.yaml:4:5: capture.users.columns: a list needs brackets",
		"{ users: { columns: a, b } }":                    "unknown key capture.users.b",
		"{ t: { columns: a, renamed: [b, a] } }":          "expected a mapping",
		"{ t: { columns: a, renamed: { b: [a] } } }":      "expected the column's new name",
		"{ t: { columns: a, renamed: { b: a, c: A } } }":  "renamed.c: A is the new name of b too",
		"{ t: { columns: a, renamed: { b: a, B: c } } }":  "B is listed twice",
		"{ t: { columns: a, as: t.* } }":                  "cannot name events",
		"{ t: { columns: a, deletions: skip } }":          "must be hold, send or ignore",
		"{ t: { columns: a, lookup: { b: [c] } } }":       "capture.t.lookup.b: expected a SELECT statement",
		"{ t: { columns: a, existing: yes } }":            "must be skip or send",
		"{ t: { columns: a }, T: { columns: a, as: u } }": "listed twice",
		"{ t: { columns: a }, u: { columns: a, as: t } }": "named t too",
		"{ t: { columns: a, database: other.db } }":       "does not list this file",
	} {
		_, err := Read(write(t, "database: a.db\ncapture: "+text+"\n"))
		require.ErrorContains(t, err, want, text)
	}
	c, err = Read(write(t, "database: a.db\ncapture: { t: { columns: all, as: user } }\ndeliver: { a: { pull: true, types: [t.*, user.update, user.created, user.*ted, Order*] } }\n"))
	require.NoError(t, err)
	require.Len(t, c.Warnings, 2)
	require.Contains(t, c.Warnings[0], `"t.*" matches no event of table t; those are user.created, user.updated, user.deleted and user.snapshot`)
	_, err = Read(write(t, "database: [a.db, b.db]\ncapture: { t: { columns: all } }\n"))
	require.ErrorContains(t, err, "lists several files")
	_, err = Read(write(t, "dir: data\ncapture: { t: { columns: all } }\n"))
	require.ErrorContains(t, err, "the application's file is missing")
}

// TestCheckHintsAtRenamedTable only while a new table could continue with another table's copy.
func TestCheckHintsAtRenamedTable(t *testing.T) {
	t.Parallel()
	a := newUnchangedApp(t)
	once(t, a.config(usersCaptured))
	a.exec(`ALTER TABLE users RENAME TO people`)
	for tables, want := range map[string]bool{
		"people: { columns: [name] }":                             true,
		"people: { columns: [name], as: users }":                  false,
		"people: { columns: [name] }, users: { columns: [name] }": false,
	} {
		r, err := check.Config(t.Context(), a.config("capture: { "+tables+" }\n").Config)
		require.NoError(t, err)
		require.Equal(t, want, strings.Contains(strings.Join(r.Capture[0].Advice, "\n"), "add `as: users`"), tables)
	}
}
