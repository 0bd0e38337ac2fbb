package capture

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin/capturestate"
	"outlog/internal/dev/testkit"
)

var histories = flag.Int("histories", testkit.Sized(1, 12), "how many histories TestRandomHistories runs")

// layouts are definitions of a table with the key id.
var layouts = []string{
	`(id INTEGER PRIMARY KEY, a, b)`,
	`(id TEXT PRIMARY KEY, a, b)`,
	`(b, id INT PRIMARY KEY, a) WITHOUT ROWID`,
	`(a, b, extra, id TEXT, PRIMARY KEY (id DESC)) WITHOUT ROWID`,
	`(a, id INT NOT NULL UNIQUE, b)`,
	`(a, id TEXT COLLATE NOCASE PRIMARY KEY, b) WITHOUT ROWID`,
}

// history is a table that changes between any two reads, and a ledger of its committed states.
type history struct {
	*captureFixture
	random      *rand.Rand
	counter     int
	saved       backup
	ledger      map[string][]string // each row's states in order; "" while it does not exist
	replica     map[string]string   // each row as the events describe it
	ledgerIndex map[string]int      // the earliest index in ledger that its last event may be about
}

// TestRandomHistories runs random statements and migrations between the reads of scans, fails
// transactions and restarts. Each event must be a state from the ledger, in the ledger's order, and
// must continue the previous event. Once the table rests, the events must give what a full scan
// gives. The files vary too, and are checkpointed, replaced and restored; see disturb. Other
// histories rename, drop and add the captured columns; see runUpgrades.
func TestRandomHistories(t *testing.T) {
	seed := testkit.Seed(t)
	for n := range *histories {
		t.Run(fmt.Sprint("history ", n), func(t *testing.T) {
			t.Parallel()
			random := rand.New(rand.NewPCG(seed, uint64(n)))
			h := newRandomHistory(t, random, n)
			const initialRows = 250
			h.commit(h.insert(0, initialRows))
			h.open()

			for _, kind := range random.Perm(disturbances) {
				h.scanWithFaults()
				h.catchUpAndCompare()

				secondKind := random.IntN(disturbances)
				h.disturb(kind)
				h.catchUpAndCompare()

				h.disturb(secondKind)
				h.catchUpAndCompare()
			}
		})

		t.Run(fmt.Sprint("upgrades ", n), func(t *testing.T) {
			t.Parallel()
			runUpgrades(t, rand.New(rand.NewPCG(seed, uint64(n))))
		})
	}
}

// newRandomHistory creates an empty table with the nth layout. One history in three captures only some rows.
func newRandomHistory(t *testing.T, random *rand.Rand, n int) *history {
	schema := `CREATE TABLE other (a); CREATE TABLE t ` + layouts[n%len(layouts)]
	h := &history{
		captureFixture: newFixtureWithFormat(t, randomFormat(random, n), schema),
		random:         random,
		ledger:         map[string][]string{},
		replica:        map[string]string{},
		ledgerIndex:    map[string]int{},
	}

	conditions := []string{"", "", "b IS NOT 2"}
	where := conditions[random.IntN(len(conditions))]
	h.spec = Spec{Table: "t", Columns: []string{"a", "b"}, Existing: Send, Where: where}
	return h
}

// scanWithFaults runs a few scans, with changes and failures during them.
func (h *history) scanWithFaults() {
	h.afterRead = func() {
		if h.random.IntN(6) == 0 {
			h.commit(h.randomStatement())
		}
	}
	h.refuse = func() error {
		if h.random.IntN(60) == 0 {
			return errors.New("the process was killed")
		}
		return nil
	}
	for range 4 {
		h.commit(h.randomStatement())
		if h.runRound().State == capturestate.Failing || h.random.IntN(8) == 0 {
			h.open()
		}
		if h.random.IntN(20) == 0 {
			require.NoError(h.t, capturestate.Resend(h.t.Context(), h.db, "t", ""))
		}
		h.checkEvents()
	}
}

// catchUpAndCompare lets the capture catch up, and compares the result with the table.
func (h *history) catchUpAndCompare() {
	h.afterRead, h.refuse = nil, nil
	h.table().retryAt = h.db.Now()
	if h.runRound().State == capturestate.NeedsAccept {
		_, err := capturestate.Accept(h.t.Context(), h.db, "t", capturestate.AllDeletions, "")
		require.NoError(h.t, err)
	}
	s := h.runRound()
	require.Equal(h.t, capturestate.Watching, s.State, s.Reason)
	h.checkEvents()
	rows := h.rows()
	for id := range h.ledger {
		require.Equal(h.t, rows[id], h.replica[id], "the last event of row %s does not match the table", id)
	}
	require.EqualValues(h.t, len(h.replica), h.stored().Rows)
	var missing int
	require.NoError(h.t, h.db.Reader().QueryRow(`SELECT count(*) FROM capture_rows WHERE position = x''`).Scan(&missing))
	require.Zero(h.t, missing, "the next scan would have work to do")
	h.requireExactIndex()
	w := h.table().walker
	require.Equal(h.t, w.schema.fallbackReason, w.fallbackReason, "the pages were not understood")
}

func (h *history) insert(from, n int) string {
	return fmt.Sprintf(`WITH RECURSIVE n (i) AS (SELECT %d UNION ALL SELECT i + 1 FROM n WHERE i < %d) REPLACE INTO t (id, a, b) SELECT i, %d, i %% 3 FROM n`, from, from+n-1, h.counter)
}

// randomStatement returns a random transaction. Column a gets a new value each time, and b few values.
func (h *history) randomStatement() string {
	h.counter++
	id, number := h.random.IntN(300), `CAST(id AS INTEGER)`
	choices := []string{
		fmt.Sprintf(`UPDATE t SET a = %d WHERE id = %d`, h.counter, id),
		fmt.Sprintf(`UPDATE t SET b = 1 - b WHERE %s %% 10 = 0`, number),
		fmt.Sprintf(`UPDATE t SET a = %d WHERE %s %% 7 = %d`, h.counter, number, id%7),
		fmt.Sprintf(`UPDATE OR REPLACE t SET id = %d WHERE id = %d`, h.random.IntN(300), id),
		fmt.Sprintf(`DELETE FROM t WHERE %s BETWEEN %d AND %d`, number, id, id+h.random.IntN(20)),
		fmt.Sprintf(`REPLACE INTO t (id, a, b) SELECT id, a, b FROM t WHERE %s %% 11 = %d`, number, id%11),
		h.insert(id, 1+h.random.IntN(40)),
		h.insert(id, 1),
		fmt.Sprintf(`UPDATE t SET b = hex(zeroblob(%d)) WHERE %s %% 23 = %d`, 300<<h.random.IntN(4), number, id%23),
		h.overwrite(),
		`INSERT INTO other VALUES (zeroblob(3000)); DELETE FROM other WHERE rowid % 3 = 0; PRAGMA incremental_vacuum(20)`,
	}
	var hasRowid bool
	require.NoError(h.t, h.app.QueryRow(`SELECT sql LIKE '%TEXT PRIMARY KEY%' FROM sqlite_schema WHERE name = 't'`).Scan(&hasRowid))
	if hasRowid { // these rows move behind the scan
		choices = append(choices, fmt.Sprintf(`UPDATE t SET rowid = -%d000 - %s WHERE %[2]s %% 5 = %d`, h.counter, number, id%5))
	}
	if h.random.IntN(10) == 0 {
		choices = []string{h.rebuild(layouts[h.random.IntN(len(layouts))]), `VACUUM`, `DELETE FROM t`, h.insert(0, 250), h.insert(0, 250), fmt.Sprintf(`ALTER TABLE t ADD COLUMN c%d DEFAULT 1`, h.counter),
			`BEGIN; UPDATE t SET a = 'rolled back'; ROLLBACK`}
	}
	return choices[h.random.IntN(len(choices))]
}

func (h *history) rebuild(layout string) string {
	return `BEGIN; CREATE TABLE new ` + layout + `; INSERT INTO new (id, a, b) SELECT id, a, b FROM t ORDER BY CAST(id AS INTEGER) * 7919 % 101; DROP TABLE t; ALTER TABLE new RENAME TO t; COMMIT`
}

// overwrite changes only the last byte of some long values, which SQLite does in their overflow pages.
func (h *history) overwrite() string {
	return fmt.Sprintf(`UPDATE t SET b = substr(b, 1, length(b) - 1) || %d WHERE length(b) > 100 AND CAST(id AS INTEGER) %% 2 = %d`, h.random.IntN(2), h.random.IntN(2))
}

// rows reads the table with SQLite's own JSON.
func (h *history) rows() map[string]string {
	var text string
	require.NoError(h.t, h.app.QueryRow(`SELECT json_group_object(CAST(id AS TEXT), json_array(id, a, b) || '') FROM t WHERE `+cmp.Or(h.spec.Where, "true")).Scan(&text))
	rows := map[string]string{}
	require.NoError(h.t, json.Unmarshal([]byte(text), &rows))
	return rows
}

func (h *history) commit(statement string) {
	h.exec(statement)
	now := h.rows()
	for id := range now {
		if h.ledger[id] == nil {
			h.ledger[id] = []string{""}
		}
	}
	for id, states := range h.ledger {
		if states[len(states)-1] != now[id] {
			h.ledger[id] = append(states, now[id])
		}
	}
}

func stateOf(row map[string]json.RawMessage) string {
	if row == nil {
		return ""
	}
	return "[" + strings.Join([]string{string(row["id"]), string(row["a"]), string(row["b"])}, ",") + "]"
}

func (h *history) checkEvents() {
	for _, e := range h.events() {
		before, after := stateOf(e.Before), stateOf(e.After)
		if e.kind == kindSnapshot && h.replica[e.id] != "" {
			require.Equal(h.t, h.replica[e.id], after, "a snapshot repeats the last event of row %s", e.id)
			continue
		}
		require.Equal(h.t, h.replica[e.id], before, "%s %s does not continue the previous event", e.kind, e.id)
		require.NotEqual(h.t, before, after)
		require.Equal(h.t, e.kind == kindUpdated, before != "" && after != "" && len(e.Changed) > 0)
		require.Equal(h.t, e.kind == kindDeleted, after == "")
		later := slices.Index(h.ledger[e.id][h.ledgerIndex[e.id]:], after)
		require.GreaterOrEqual(h.t, later, 0, "%s %s is no committed state after that of its previous event: %s", e.kind, e.id, e.payload)
		if h.ledgerIndex[e.id], h.replica[e.id] = h.ledgerIndex[e.id]+later, after; after == "" {
			delete(h.replica, e.id)
		}
	}
}
