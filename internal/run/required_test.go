package run

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/document"
	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/check"
	"outlog/internal/run/intake"
)

const usersCaptured = "capture:\n  users: { columns: [name] }\n"

// TestOutboxStaysRequired: with capture, an outbox table that was read or looks like one is never
// ignored, until the configuration says so.
func TestOutboxStaysRequired(t *testing.T) {
	t.Parallel()
	const noKey = `CREATE TABLE outbox (id INTEGER PRIMARY KEY, event_id, aggregate_type, aggregate_id, type, payload)`
	const mails = `CREATE TABLE outbox (id INTEGER PRIMARY KEY, recipient, type)`
	for name, c := range testkit.SampleOf(map[string]struct {
		read  bool
		table string
		want  error
	}{
		"broken":             {true, noKey, appfile.ErrTable},
		"broken, never read": {false, noKey, appfile.ErrTable},
		"dropped":            {true, "SELECT 1", intake.ErrAbsent},
		"replaced":           {true, mails, intake.ErrAbsent},
		"the application's":  {false, mails, nil},
	}) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a := newApp(t)
			a.exec(`CREATE TABLE users (id INTEGER PRIMARY KEY, name)`)
			if c.read {
				once(t, a.config(usersCaptured))
			}
			a.exec(`DROP TABLE outbox`)
			a.exec(c.table)
			for range 2 {
				report, err := check.Config(t.Context(), a.config(usersCaptured).Config)
				require.NoError(t, err)
				require.Equal(t, c.want != nil, strings.Contains(report.Sources[0].State, "outbox: false"), report.Sources[0].State)
				r, err := Open(t.Context(), a.config(usersCaptured), Options{Once: true, Logger: slog.New(slog.DiscardHandler)})
				if err == nil {
					s, failed := r.Once(t.Context())
					require.NoError(t, errors.Join(failed, r.Close()))
					err = s.ReadError
				}
				require.ErrorIs(t, err, c.want)
			}
			require.True(t, once(t, a.config(usersCaptured+"outbox: false\n")).OK())
		})
	}
}

// TestFirstTarget: it begins with the oldest event, however often outlog has run without one,
// unless from says otherwise. Then the earlier rows stay.
func TestFirstTarget(t *testing.T) {
	testkit.NeedsOwnLocksVisible(t)
	t.Parallel()
	for from, want := range testkit.SampleOf(map[string]int64{"": 4, ", from: now": 1, ", from: 2": 2}) {
		a, crm := newApp(t), newReceiver(t)
		for i := range 3 {
			a.emit(fmt.Sprint(i), "Placed", `{}`)
			once(t, a.config(""))
		}
		a.emit("3", "Placed", `{}`)
		target := fmt.Sprintf("deliver:\n  crm: { webhook: %q%s }\n", crm.url, from)
		s := once(t, a.config(target))
		require.Equal(t, want, s.Targets[0].Delivered)
		require.Empty(t, s.KeptRowsNotes)
		var rows int64
		require.NoError(t, a.db.QueryRow(`SELECT count(*) FROM outbox`).Scan(&rows))
		require.Equal(t, 4-want+1, rows, "the newest row stays too")
		s = once(t, a.config(target+fmt.Sprintf("  later: { webhook: %q }\n", crm.url)))
		require.Zero(t, s.Targets[1].Delivered)
	}
}

// TestOnceContinuesDespiteAMissingFile: a missing file holds up no other, and rows that stay are reported.
func TestOnceContinuesDespiteAMissingFile(t *testing.T) {
	t.Parallel()
	a, crm := newApp(t), newReceiver(t)
	for range 40 {
		a.emit("1", "Placed", `{}`)
	}
	require.NoError(t, a.db.Close())
	path := filepath.Join(a.dir, FileName)
	require.NoError(t, os.WriteFile(path, fmt.Appendf(nil, "database: [missing.db, app.db]\ndeliver:\n  crm: { webhook: %q }\n", crm.url), 0o600))
	c, err := Read(path)
	require.NoError(t, err)
	s := once(t, c)
	require.ErrorIs(t, s.ReadError, intake.ErrAbsent)
	require.False(t, s.OK())
	require.EqualValues(t, 40, s.Targets[0].Delivered)
	require.Len(t, s.KeptRowsNotes, 1)
	require.Contains(t, s.KeptRowsNotes[0], "39 delivered rows stay")
}

// TestOnceLeavesLeasesAlone: a worker can acknowledge an event that it got before the run.
func TestOnceLeavesLeasesAlone(t *testing.T) {
	t.Parallel()
	const jobs = "deliver:\n  jobs: { pull: true }\n"
	a := newApp(t)
	a.emit("1", "Placed", `{}`)
	post := func(s *runningService, path, body string, answer any) {
		response, err := http.Post(s.url()+"/pull/jobs"+path, "application/json", strings.NewReader(body))
		require.NoError(t, err)
		defer response.Body.Close()
		require.Less(t, response.StatusCode, 300)
		if answer != nil {
			require.NoError(t, json.NewDecoder(response.Body).Decode(answer))
		}
	}
	var leased struct{ Events []struct{ Receipt string } }
	s := launch(t, a.config(jobs))
	post(s, "?wait=2m&lease=10m", "", &leased)
	require.Len(t, leased.Events, 1)
	s.stop()
	crm := newReceiver(t)
	crm.answer(func(document.Event) int { time.Sleep(300 * time.Millisecond); return 200 })
	a.emit("2", "Placed", `{}`)
	once(t, a.config(jobs+fmt.Sprintf("  crm: { webhook: %q }\n", crm.url)))
	post(launch(t, a.config(jobs)), "/ack", fmt.Sprintf(`{"receipts":[%q]}`, leased.Events[0].Receipt), nil)
}
