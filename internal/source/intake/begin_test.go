package intake_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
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
	require.Equal(t, []intake.Kind{intake.Fresh}, r.noticed())

	first := r.path
	require.NoError(t, r.app.Close())
	r.path = filepath.Join(filepath.Dir(first), "second.db")
	r.open()
	r.exec(fmt.Sprintf(table, "outbox", ""))
	used()
	r.reopen(appfile.Options{}, intake.Options{Files: []string{first, r.path}})
	r.follow()
	require.Equal(t, []string{`2`, `2`}, r.events())
	require.Empty(t, r.noticed())
}

// TestRemaining: the rows that wait for a target are counted, the newest one is not.
func TestRemaining(t *testing.T) {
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
			_, err := intake.Unlist(t.Context(), r.db, nil)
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
	after, none, err := intake.Unoffered(t.Context(), r.db)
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
