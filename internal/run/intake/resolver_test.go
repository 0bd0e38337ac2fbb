package intake_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin/intakestate"
	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
	"outlog/store"
)

// TestAddedFile: a table that was used before suggests a lost data directory only if the log
// has imported nothing yet.
func TestAddedFile(t *testing.T) {
	f := newIntakeFixture(t, store.Options{})
	used := func() {
		f.insert(1, `1`)
		f.insert(1, `2`)
		f.exec(`DELETE FROM outbox WHERE id = 1`)
	}
	used()
	f.importAll()
	require.Equal(t, []intake.NoticeKind{intake.NoticeNewDataDir}, f.noticeKinds())

	first := f.path
	require.NoError(t, f.app.Close())
	f.path = filepath.Join(filepath.Dir(first), "second.db")
	f.open()
	f.exec(fmt.Sprintf(table, "outbox", ""))
	used()
	f.reopen(appfile.Options{}, intake.Options{Group: intake.NewGroup(f.db, []string{first, f.path})})
	f.importAll()
	require.Equal(t, []string{`2`, `2`}, f.events())
	require.Empty(t, f.noticeKinds())
}

// TestRemainingCountsWaitingRows: the rows that wait for a target are counted, the newest one is not.
func TestRemainingCountsWaitingRows(t *testing.T) {
	f := newIntakeFixture(t, store.Options{})
	f.restartIntake(intake.Options{Remove: new(false)})
	for i := range 5 {
		f.insert(i, `{}`)
	}
	f.importAll()
	known, err := intake.KnownSources(t.Context(), f.db)
	require.NoError(t, err)
	for _, c := range [][2]int64{{0, 4}, {3, 1}, {5, 0}} {
		f.setCursor("crm", c[0])
		f.trim()
		n, _, err := known[0].Remaining(t.Context(), f.db)
		require.NoError(t, err)
		require.Equal(t, c[1], n)
	}
}

// TestNewFileInheritsNothing: a file that comes after another one was removed is new, also with the
// same name or at the same place, and the old one is recognised when it returns.
func TestNewFileInheritsNothing(t *testing.T) {
	t.Parallel()
	for _, samePlace := range []bool{false, true} {
		f := newIntakeFixture(t, store.Options{})
		old := filepath.Join(t.TempDir(), "old.db")
		replace := func(path string) {
			require.NoError(t, errors.Join(f.file.Close(), f.app.Close(), os.Rename(f.path, old)))
			_, err := intake.NewGroup(f.db, nil).Unlist(t.Context(), f.db)
			require.NoError(t, err)
			f.path, old = path, filepath.Join(t.TempDir(), "old.db")
			f.open()
		}
		next := func() string {
			return map[bool]string{true: f.path, false: filepath.Join(t.TempDir(), "app.db")}[samePlace]
		}
		first := old
		f.insertWithID("a", `1`)
		f.insertWithID("b", `2`)
		f.importAll()
		for i, from := range []string{intake.Now, intake.Beginning, intake.Beginning} {
			replace(next())
			f.exec(fmt.Sprintf(table, "outbox", ""))
			f.insertWithID("old", `"old"`)
			f.reopen(appfile.Options{}, intake.Options{From: from})
			if i > 0 {
				f.exec(`UPDATE outbox SET payload = ?`, i)
			}
			f.importAll()
			f.insertWithID("a", `1`)
			f.insertWithID(fmt.Sprint("last", i), `0`)
			f.importAll()
		}
		want := []string{`1`, `2`, `1`, `0`, `1`, `1`, `0`, `2`, `1`, `0`}
		require.Equal(t, want, f.events())

		replace(first)
		f.reopen(appfile.Options{}, intake.Options{})
		f.insertWithID("c", `3`)
		f.importAll()
		require.Equal(t, append(want, `3`), f.events())
	}
}

// TestRowsThatNoTargetWasOffered: a row stays if every target began after its event, or was removed
// before it had finished it, also once the event is pruned.
func TestRowsThatNoTargetWasOffered(t *testing.T) {
	f := newIntakeFixture(t, store.Options{})
	f.restartIntake(intake.Options{Remove: new(false)})
	for i := 1; i <= 9; i++ {
		f.insert(i, i)
	}
	f.importAll()
	target := func(name string, after, position int64) {
		f.setCursor(name, position)
		f.execInLog(`UPDATE outlog_consumers SET start_position = ? WHERE name = ?`, after, name)
	}
	target("old", 2, 4)
	_, err := consumer.Remove(t.Context(), f.db, "old")
	require.NoError(t, err)
	after, none, err := intakestate.FirstTargetStart(t.Context(), f.db)
	require.NoError(t, err)
	require.True(t, none)
	require.EqualValues(t, 4, after)
	require.Zero(t, f.trim())

	target("new", 6, 9)
	f.execInLog(`UPDATE outlog_meta SET pruned_through = 1`)
	f.execInLog(`DELETE FROM outbox WHERE position = 1`)
	f.trim()
	require.Equal(t, []string{"1", "2", "5", "6", "9"}, f.rows())

	f.execInLog(`UPDATE outlog_relay SET token = 1`)
	f.restartIntake(intake.Options{Remove: new(false)})
	f.importAll()
	f.execInLog(`UPDATE outlog_relay SET position = 9`)
	f.trim()
	require.Equal(t, []string{"1", "9"}, f.rows(), "a stream is offered what is still in the log")
}

// TestRecognitionNeedsEvidence: a file that has another file's last row is taken for that file only
// if the row cannot be equal by chance.
func TestRecognitionNeedsEvidence(t *testing.T) {
	t.Parallel()
	const uuid = "0123456789abcdef0123456789abcdef"
	for name, c := range testkit.SampleOf(map[string]struct {
		key, at any
		rows    int
		old     string // what becomes of the old file
		same    bool
	}{
		"unique key":            {uuid, nil, 1, "stays", true},
		"the old file stays":    {1, aTime, 2, "stays", false},
		"no time":               {1, nil, 2, "removed", false},
		"only row":              {1, aTime, 1, "removed", false},
		"only row, without key": {nil, aTime, 1, "removed", false},
		"time and other rows":   {1, aTime, 2, "removed", true},
		"time, without key":     {nil, aTime, 2, "removed", true},
		"renamed":               {1, nil, 1, "renamed", true},
		"listed again":          {1, nil, 1, "listed again", true},
	}) {
		t.Run(name, func(t *testing.T) {
			f := newIntakeFixture(t, store.Options{})
			fill := func() {
				for i := range c.rows {
					f.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id, created_at) VALUES ('order', '1', 'T', ?, ?, ?)`, i, c.key, c.at)
				}
			}
			fill()
			f.importAll()
			_, err := intake.NewGroup(f.db, nil).Unlist(t.Context(), f.db)
			require.NoError(t, errors.Join(err, f.file.Close(), f.app.Close()))
			old, kept := f.path, c.old == "renamed" || c.old == "listed again"
			if kept && platform.FileID(old) == "" {
				t.Skip("this file system does not identify files")
			}
			if c.old != "listed again" {
				f.path = filepath.Join(t.TempDir(), "app.db")
			}
			if kept {
				require.NoError(t, os.Rename(old, f.path))
			}
			if f.open(); !kept {
				f.exec(fmt.Sprintf(table, "outbox", ""))
				fill()
			}
			if c.old == "removed" {
				require.NoError(t, os.Remove(old))
			}
			f.reopen(appfile.Options{}, intake.Options{})
			f.importAll()
			files := map[bool]int{true: 1, false: 2}[c.same]
			require.Len(t, f.events(), files*c.rows)
			require.Len(t, column(t, f.db.Reader(), `SELECT name FROM intake_sources`), files)
		})
	}
}

// TestChangedTableIsNotReportedAsRestore: the notice reports a change of the setting table as the cause.
func TestChangedTableIsNotReportedAsRestore(t *testing.T) {
	f := newIntakeFixture(t, store.Options{})
	f.insert(1, `1`)
	f.importAll()
	f.exec(fmt.Sprintf(table, "events", ""))
	f.reopen(appfile.Options{Table: "events"}, intake.Options{})
	f.importAll()
	require.Equal(t, []intake.NoticeKind{intake.NoticeReread}, f.noticeKinds())
	require.Contains(t, f.intake.Status().Notices[0].Text, "table has changed from outbox to events")
}
