package intake_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/source/appfile"
	"outlog/internal/source/intake"
	"outlog/store"
)

// TestAddedFile: a table that was used before suggests a lost data directory only if the log
// has imported nothing yet.
func TestAddedFile(t *testing.T) {
	r := newRig(t, store.Options{})
	used := func() {
		r.insert(1, `1`)
		r.insert(1, `2`)
		r.exec(`DELETE FROM outbox WHERE id = 1`)
	}
	used()
	r.follow()
	require.Equal(t, []intake.NoticeKind{intake.NoticeNewDataDir}, r.noticed())

	first := r.path
	require.NoError(t, r.app.Close())
	r.path = filepath.Join(filepath.Dir(first), "second.db")
	r.open()
	r.exec(fmt.Sprintf(table, "outbox", ""))
	used()
	r.reopen(appfile.Options{}, intake.Options{Group: intake.NewGroup(r.db, []string{first, r.path})})
	r.follow()
	require.Equal(t, []string{`2`, `2`}, r.events())
	require.Empty(t, r.noticed())
}

// TestRemainingCountsWaitingRows: the rows that wait for a target are counted, the newest one is not.
func TestRemainingCountsWaitingRows(t *testing.T) {
	r := newRig(t, store.Options{})
	r.begin(intake.Options{Remove: new(false)})
	for i := range 5 {
		r.insert(i, `{}`)
	}
	r.follow()
	known, err := intake.KnownSources(t.Context(), r.db)
	require.NoError(t, err)
	for _, c := range [][2]int64{{0, 4}, {3, 1}, {5, 0}} {
		r.finish("crm", c[0])
		r.trim()
		n, _, err := known[0].Remaining(t.Context(), r.db)
		require.NoError(t, err)
		require.Equal(t, c[1], n)
	}
}

// TestNewFileInheritsNothing: a file that comes after another one was removed is new, also with the
// same name or at the same place, and the old one is recognised when it returns.
func TestNewFileInheritsNothing(t *testing.T) {
	t.Parallel()
	for _, samePlace := range []bool{false, true} {
		r := newRig(t, store.Options{})
		old := filepath.Join(t.TempDir(), "old.db")
		replace := func(path string) {
			require.NoError(t, errors.Join(r.file.Close(), r.app.Close(), os.Rename(r.path, old)))
			_, err := intake.NewGroup(r.db, nil).Unlist(t.Context(), r.db)
			require.NoError(t, err)
			r.path, old = path, filepath.Join(t.TempDir(), "old.db")
			r.open()
		}
		next := func() string {
			return map[bool]string{true: r.path, false: filepath.Join(t.TempDir(), "app.db")}[samePlace]
		}
		first := old
		r.keyed("a", `1`)
		r.keyed("b", `2`)
		r.follow()
		for i, from := range []string{intake.Now, intake.Beginning, intake.Beginning} {
			replace(next())
			r.exec(fmt.Sprintf(table, "outbox", ""))
			r.keyed("old", `"old"`)
			r.reopen(appfile.Options{}, intake.Options{From: from})
			if i > 0 {
				r.exec(`UPDATE outbox SET payload = ?`, i)
			}
			r.follow()
			r.keyed("a", `1`)
			r.keyed(fmt.Sprint("last", i), `0`)
			r.follow()
		}
		want := []string{`1`, `2`, `1`, `0`, `1`, `1`, `0`, `2`, `1`, `0`}
		require.Equal(t, want, r.events())

		replace(first)
		r.reopen(appfile.Options{}, intake.Options{})
		r.keyed("c", `3`)
		r.follow()
		require.Equal(t, append(want, `3`), r.events())
	}
}

// TestRowsThatNoTargetWasOffered: a row stays if every target began after its event, or was removed
// before it had finished it, also once the event is pruned.
func TestRowsThatNoTargetWasOffered(t *testing.T) {
	r := newRig(t, store.Options{})
	r.begin(intake.Options{Remove: new(false)})
	for i := 1; i <= 9; i++ {
		r.insert(i, i)
	}
	r.follow()
	target := func(name string, after, position int64) {
		r.finish(name, position)
		r.update(`UPDATE outlog_consumers SET start_position = ? WHERE name = ?`, after, name)
	}
	target("old", 2, 4)
	_, err := consumer.Remove(t.Context(), r.db, "old")
	require.NoError(t, err)
	after, none, err := intake.FirstTargetStart(t.Context(), r.db)
	require.NoError(t, err)
	require.True(t, none)
	require.EqualValues(t, 4, after)
	require.Zero(t, r.trim())

	target("new", 6, 9)
	r.update(`UPDATE outlog_meta SET pruned_through = 1`)
	r.update(`DELETE FROM outbox WHERE position = 1`)
	r.trim()
	require.Equal(t, []string{"1", "2", "5", "6", "9"}, r.rows())

	r.update(`UPDATE outlog_relay SET token = 1`)
	r.begin(intake.Options{Remove: new(false)})
	r.follow()
	r.update(`UPDATE outlog_relay SET position = 9`)
	r.trim()
	require.Equal(t, []string{"1", "9"}, r.rows(), "a stream is offered what is still in the log")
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
			r := newRig(t, store.Options{})
			fill := func() {
				for i := range c.rows {
					r.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id, created_at) VALUES ('order', '1', 'T', ?, ?, ?)`, i, c.key, c.at)
				}
			}
			fill()
			r.follow()
			_, err := intake.NewGroup(r.db, nil).Unlist(t.Context(), r.db)
			require.NoError(t, errors.Join(err, r.file.Close(), r.app.Close()))
			old, kept := r.path, c.old == "renamed" || c.old == "listed again"
			if kept && platform.FileID(old) == "" {
				t.Skip("this file system does not identify files")
			}
			if c.old != "listed again" {
				r.path = filepath.Join(t.TempDir(), "app.db")
			}
			if kept {
				require.NoError(t, os.Rename(old, r.path))
			}
			if r.open(); !kept {
				r.exec(fmt.Sprintf(table, "outbox", ""))
				fill()
			}
			if c.old == "removed" {
				require.NoError(t, os.Remove(old))
			}
			r.reopen(appfile.Options{}, intake.Options{})
			r.follow()
			files := map[bool]int{true: 1, false: 2}[c.same]
			require.Len(t, r.events(), files*c.rows)
			require.Len(t, column(t, r.db.Reader(), `SELECT name FROM intake_sources`), files)
		})
	}
}

// TestChangedTableIsNotReportedAsRestore: the notice reports a change of the setting table as the cause.
func TestChangedTableIsNotReportedAsRestore(t *testing.T) {
	r := newRig(t, store.Options{})
	r.insert(1, `1`)
	r.follow()
	r.exec(fmt.Sprintf(table, "events", ""))
	r.reopen(appfile.Options{Table: "events"}, intake.Options{})
	r.follow()
	require.Equal(t, []intake.NoticeKind{intake.NoticeReread}, r.noticed())
	require.Contains(t, r.in.Status().Notices[0].Text, "table has changed from outbox to events")
}
