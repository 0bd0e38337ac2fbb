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

var lives = flag.Int("lives", testkit.Sized(1, 8), "how many lives TestLivesOfASource runs")

// TestLivesOfASource: whatever an application and its owner do to the file, each row
// that the intake could see becomes one event.
func TestLivesOfASource(t *testing.T) {
	t.Parallel()
	for seed := range *lives {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			h := newFileHistory(t, uint64(seed))
			for range 120 {
				h.randomChange()
				if h.random.Float64() < 0.6 {
					h.catchUp()
				}
			}
			h.catchUp()
			got := map[string]int{}
			for _, p := range h.events() {
				got[p]++
				require.Equal(t, 1, got[p], "event %s came in twice", p)
			}
			for p := range h.visible {
				require.Contains(t, got, p, "event %s was lost", p)
			}
			require.Len(t, got, len(h.visible), "events that no row says")
		})
	}
}

// fileHistory makes random changes to a file that an intake reads.
type fileHistory struct {
	*intakeFixture
	random  *rand.Rand
	key     string          // SQL for the event_id of a new row
	rows    int             // inserted so far
	columns int             // that rebuilds have added
	backup  int             // columns of the backup, -1 if there is none
	visible map[string]bool // payloads that were in the table at a look
}

func newFileHistory(t *testing.T, seed uint64) *fileHistory {
	h := &fileHistory{intakeFixture: newIntakeFixture(t, store.Options{}), random: rand.New(rand.NewPCG(seed, 0)), backup: -1, visible: map[string]bool{}}
	h.exec(`PRAGMA journal_mode = ` + []string{"wal", "delete"}[seed%2])
	h.key = []string{`lower(hex(randomblob(16)))`, `(SELECT count(*) FROM outbox)`, `printf('%032d', (SELECT count(*) % 3 FROM outbox))`}[seed%3]
	h.setCursor("crm", everything)
	return h
}

// randomChange makes one random change to the file.
func (h *fileHistory) randomChange() {
	switch x := h.random.Float64(); {
	case x < 0.70:
		for range 1 + h.random.IntN(6) {
			h.rows++
			h.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id) VALUES ('a', ?, 'T', ?, `+h.key+`)`, h.rows%5, fmt.Sprint(h.rows))
		}
	case x < 0.75: // a flush, or migrate:fresh
		h.exec(`DELETE FROM outbox`)
		h.exec(`DELETE FROM sqlite_sequence`)
	case x < 0.80: // a migration rebuilds the table
		h.columns++
		names := "id, aggregate_type, aggregate_id, type, payload, event_id, created_at"
		var more strings.Builder
		for i := range h.columns {
			fmt.Fprintf(&more, ", x%d", i)
		}
		h.exec(fmt.Sprintf(table, "new__outbox", more.String()))
		h.exec(`INSERT INTO new__outbox (` + names + `) SELECT ` + names + ` FROM outbox`)
		h.exec(`DROP TABLE outbox`)
		h.exec(`ALTER TABLE new__outbox RENAME TO outbox`)
	case x < 0.85: // a backup
		require.NoError(h.t, os.RemoveAll(h.path+".backup"))
		h.exec(`VACUUM INTO ?`, h.path+".backup")
		h.backup = h.columns
	case x < 0.90 && h.backup >= 0: // the application stops, the backup is copied over its file or takes its place
		h.columns = h.backup
		require.NoError(h.t, h.app.Close())
		require.NoError(h.t, h.file.Close()) // a moment later
		if h.random.IntN(2) == 0 {
			copyFile(h.t, h.path+".backup", h.path)
		} else {
			copyFile(h.t, h.path+".backup", h.path+".new")
			require.NoError(h.t, os.Rename(h.path+".new", h.path))
		}
		h.open()
	case x < 0.92: // a fixture takes a free id
		h.rows++
		h.exec(`INSERT OR IGNORE INTO outbox (id, aggregate_type, aggregate_id, type, payload) VALUES (?, 'a', 1, 'T', ?)`, h.random.IntN(h.rows), fmt.Sprint(h.rows))
	case x < 0.95:
		h.exec(`VACUUM`)
	default: // the application removes old rows itself, perhaps all
		h.exec(`DELETE FROM outbox WHERE id <= (SELECT max(id) FROM outbox) - ? AND payload IN (SELECT value FROM json_each(?))`, h.random.IntN(3), h.visiblePayloads())
	}
}

// visiblePayloads returns the payloads that have been visible, as JSON: a row that is removed before it
// was read is no event.
func (h *fileHistory) visiblePayloads() string {
	list := make([]string, 0, len(h.visible))
	for p := range h.visible {
		list = append(list, `"`+p+`"`)
	}
	return "[" + strings.Join(list, ",") + "]"
}

// catchUp lets the intake read until there is nothing more.
func (h *fileHistory) catchUp() {
	rows, err := store.All(h.t.Context(), h.app, func(r *sql.Rows, s *string) error { return r.Scan(s) }, `SELECT payload FROM outbox`)
	require.NoError(h.t, err)
	for _, p := range rows {
		h.visible[p] = true
	}
	h.importAll()
	if h.random.IntN(3) == 0 {
		h.trim()
	}
	if h.random.IntN(2) == 0 { // nothing happens for a while
		require.NoError(h.t, h.file.Close())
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
