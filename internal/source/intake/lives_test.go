package intake_test

import (
	"database/sql"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

var lives = flag.Int("lives", testkit.Sized(2, 8), "how many lives TestLivesOfASource runs")

// TestLivesOfASource: whatever an application and its owner do to the file, each row
// that the intake could see becomes one event.
func TestLivesOfASource(t *testing.T) {
	t.Parallel()
	for seed := range *lives {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			l := newLife(t, uint64(seed))
			for range 120 {
				l.happen()
				if l.random.Float64() < 0.6 {
					l.look()
				}
			}
			l.look()
			got := map[string]int{}
			for _, p := range l.events() {
				got[p]++
				require.Equal(t, 1, got[p], "event %s came in twice", p)
			}
			for p := range l.visible {
				require.Contains(t, got, p, "event %s was lost", p)
			}
			require.Len(t, got, len(l.visible), "events that no row says")
		})
	}
}

// life is what happens to a file beside its intake.
type life struct {
	*rig
	random  *rand.Rand
	key     string          // SQL for the event_id of a new row
	rows    int             // inserted so far
	columns int             // that rebuilds have added
	backup  int             // columns of the backup, -1 if there is none
	visible map[string]bool // payloads that were in the table at a look
}

func newLife(t *testing.T, seed uint64) *life {
	l := &life{rig: newRig(t, store.Options{}), random: rand.New(rand.NewPCG(seed, 0)), backup: -1, visible: map[string]bool{}}
	l.exec(`PRAGMA journal_mode = ` + []string{"wal", "delete"}[seed%2])
	l.key = []string{`lower(hex(randomblob(16)))`, `(SELECT count(*) FROM outbox)`, `printf('%032d', (SELECT count(*) % 3 FROM outbox))`}[seed%3]
	l.finish("crm", everything)
	return l
}

// happen does one thing to the file.
func (l *life) happen() {
	switch x := l.random.Float64(); {
	case x < 0.70:
		for range 1 + l.random.IntN(6) {
			l.rows++
			l.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id) VALUES ('a', ?, 'T', ?, `+l.key+`)`, l.rows%5, fmt.Sprint(l.rows))
		}
	case x < 0.75: // a flush, or migrate:fresh
		l.exec(`DELETE FROM outbox`)
		l.exec(`DELETE FROM sqlite_sequence`)
	case x < 0.80: // a migration rebuilds the table
		l.columns++
		names := "id, aggregate_type, aggregate_id, type, payload, event_id, created_at"
		var more strings.Builder
		for i := range l.columns {
			fmt.Fprintf(&more, ", x%d", i)
		}
		l.exec(fmt.Sprintf(table, "new__outbox", more.String()))
		l.exec(`INSERT INTO new__outbox (` + names + `) SELECT ` + names + ` FROM outbox`)
		l.exec(`DROP TABLE outbox`)
		l.exec(`ALTER TABLE new__outbox RENAME TO outbox`)
	case x < 0.85: // a backup
		require.NoError(l.t, os.RemoveAll(l.path+".backup"))
		l.exec(`VACUUM INTO ?`, l.path+".backup")
		l.backup = l.columns
	case x < 0.90 && l.backup >= 0: // the application stops, the backup is copied over its file or takes its place
		l.columns = l.backup
		require.NoError(l.t, l.app.Close())
		require.NoError(l.t, l.file.Close()) // a moment later
		if l.random.IntN(2) == 0 {
			copyFile(l.t, l.path+".backup", l.path)
		} else {
			copyFile(l.t, l.path+".backup", l.path+".new")
			require.NoError(l.t, os.Rename(l.path+".new", l.path))
		}
		l.open()
	case x < 0.92: // a fixture takes a free id
		l.rows++
		l.exec(`INSERT OR IGNORE INTO outbox (id, aggregate_type, aggregate_id, type, payload) VALUES (?, 'a', 1, 'T', ?)`, l.random.IntN(l.rows), fmt.Sprint(l.rows))
	case x < 0.95:
		l.exec(`VACUUM`)
	default: // the application removes old rows itself, perhaps all
		l.exec(`DELETE FROM outbox WHERE id <= (SELECT max(id) FROM outbox) - ? AND payload IN (SELECT value FROM json_each(?))`, l.random.IntN(3), l.seen())
	}
}

// seen are the payloads that have been visible, as JSON: a row that is removed before it
// was read is no event.
func (l *life) seen() string {
	list := make([]string, 0, len(l.visible))
	for p := range l.visible {
		list = append(list, `"`+p+`"`)
	}
	return "[" + strings.Join(list, ",") + "]"
}

// look lets the intake read until there is nothing more.
func (l *life) look() {
	rows, err := store.All(l.t.Context(), l.app, func(r *sql.Rows, s *string) error { return r.Scan(s) }, `SELECT payload FROM outbox`)
	require.NoError(l.t, err)
	for _, p := range rows {
		l.visible[p] = true
	}
	l.follow()
	if l.random.IntN(3) == 0 {
		l.trim()
	}
	if l.random.IntN(2) == 0 { // nothing happens for a while
		require.NoError(l.t, l.file.Close())
	}
}

func copyFile(t *testing.T, from, to string) {
	src, err := os.Open(from)
	require.NoError(t, err)
	defer src.Close()
	dst, err := os.OpenFile(to, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	require.NoError(t, err)
	_, err = io.Copy(dst, src)
	require.NoError(t, err)
	require.NoError(t, dst.Close())
}
