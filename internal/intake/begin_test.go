package intake_test

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/appfile"
	"outlog/internal/intake"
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
		n, err := known[0].Remaining(t.Context(), r.db)
		require.NoError(t, err)
		require.Equal(t, c[1], n)
	}
}
