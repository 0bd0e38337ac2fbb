//go:build unix

package simulation

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// replica is a receiver that applies captured events, and notes each one that does not fit.
type replica struct {
	mu     sync.Mutex
	rows   map[string]string // each row's JSON
	seen   map[string]bool   // event ids
	states []string          // every state that an event has reported
	faults []string
}

func (r *replica) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	var e struct {
		EventID     string `json:"event_id"`
		AggregateID string `json:"aggregate_id"`
		Payload     struct{ Before, After json.RawMessage }
	}
	if body, err := io.ReadAll(request.Body); err != nil || json.Unmarshal(body, &e) != nil { // outlog was killed while it sent
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.seen[e.EventID] {
		return
	}
	r.seen[e.EventID] = true
	if had, ok := r.rows[e.AggregateID]; ok && had != string(e.Payload.Before) || !ok && string(e.Payload.Before) != "null" {
		r.faults = append(r.faults, fmt.Sprintf("row %s was %s, but its next event says %s", e.AggregateID, had, e.Payload.Before))
	}
	if delete(r.rows, e.AggregateID); string(e.Payload.After) != "null" {
		r.rows[e.AggregateID], r.states = string(e.Payload.After), append(r.states, string(e.Payload.After))
	}
}

func (r *replica) copy() map[string]string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.rows)
}

// TestCaptureLives runs random statements and migrations next to the real service, and kills it at
// random. Every event must be a committed state and continue the previous one, and in the end the
// events must give the table. The file has an outbox too, whose rows must all arrive.
func TestCaptureLives(t *testing.T) {
	onlyWholeOrSoak(t)
	t.Parallel()
	seed := testkit.Seed(t)
	// WAL and a rollback journal with the default locks, then dot-file locks, then no locks.
	profiles := []appProfile{appProfiles[0], appProfiles[3], appProfiles[1], appProfiles[5]}

	for n := range min(*simulationCount, max(len(profiles), *simulationCount/10)) {
		t.Run(fmt.Sprint("life ", n), func(t *testing.T) {
			t.Parallel()
			simulateCapture(t, profiles[n%len(profiles)], rand.New(rand.NewPCG(seed, uint64(n))))
		})
	}
}

const captureConfig = `database: app.db
http: 127.0.0.1:0
capture: { t: { columns: v } }
deliver:
  replica: { webhook: %q, types: t.*, backoff: 20ms }
  crm: { webhook: %q, types: Paid, backoff: 20ms }
`

func simulateCapture(t *testing.T, profile appProfile, random *rand.Rand) {
	sim := &simulation{t: t, random: random, root: t.TempDir()}
	sim.folder = sim.root
	app := newApplication(t, filepath.Join(sim.folder, "app.db"), profile)
	app.exec(`CREATE TABLE t (id INTEGER PRIMARY KEY, v, secret)`)

	crm := newReceiver(t, "crm", "Paid")
	replicated := &replica{rows: map[string]string{}, seen: map[string]bool{}}
	server := httptest.NewServer(replicated)
	defer server.Close()

	config := fmt.Sprintf(captureConfig, server.URL, crm.url)
	require.NoError(t, os.WriteFile(filepath.Join(sim.folder, "outlog.yaml"), []byte(config), 0o600))
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("outlog said:\n%s", sim.serviceLog())
		}
	})
	sim.start()

	// Each step changes the captured table, and commits one outbox row.
	const stepsPerReplacement, stepsPerKill = 15, 6 // on average
	committed := map[string]bool{}                  // every state that a row has had
	table := map[string]string{}                    // the current rows, by id
	steps := testkit.Sized(45, 90)
	for step := range steps {
		mayMigrate := step >= steps*2/3
		app.exec(sim.randomStatement(step, mayMigrate))
		app.insert(nil, &event{aggregate: "1", kind: "Paid"}, step, payloadOf(step))

		clear(table)
		for _, row := range app.column(`SELECT json_object('id', id, 'v', v) FROM t`) {
			var key struct{ ID json.Number }
			require.NoError(t, json.Unmarshal([]byte(row), &key))
			committed[row] = true
			table[key.ID.String()] = row
		}

		time.Sleep(time.Duration(random.IntN(60)) * time.Millisecond)
		if random.IntN(stepsPerReplacement) == 0 {
			sim.replaceFile(app)
		}
		if random.IntN(stepsPerKill) == 0 {
			sim.service.kill()
			sim.start()
		}
	}

	caughtUp := func() bool { return maps.Equal(table, replicated.copy()) && len(crm.acceptedEvents()) >= steps }
	deadline := time.Now().Add(testkit.Limit)
	for time.Now().Before(deadline) && !caughtUp() {
		_ = sim.command(sim.folder, "capture", "accept", "t").Run() // fails unless a scan is held
		time.Sleep(200 * time.Millisecond)
	}
	sim.service.stop()

	require.Equal(t, table, replicated.copy())
	require.Empty(t, replicated.faults)
	uncommitted := slices.DeleteFunc(replicated.states, func(state string) bool { return committed[state] })
	require.Empty(t, uncommitted, "states that were never committed")
	require.Len(t, crm.acceptedEvents(), steps)
	require.Equal(t, []string{"ok"}, app.column(`PRAGMA integrity_check`))
}

// randomStatement returns a random change of table t. Migrations come late, because each stops the scans
// for five seconds.
func (sim *simulation) randomStatement(step int, migrate bool) string {
	id := sim.random.IntN(1500)
	choices := []string{
		fmt.Sprintf(`WITH RECURSIVE n (i) AS (SELECT %d UNION ALL SELECT i + 1 FROM n WHERE i < %d) REPLACE INTO t (id, v, secret) SELECT i, %d, i FROM n`, id, id+sim.random.IntN(300), step),
		fmt.Sprintf(`UPDATE t SET v = %d WHERE id %% 13 = %d`, step, id%13),
		fmt.Sprintf(`UPDATE OR REPLACE t SET id = id - 700 WHERE id BETWEEN %d AND %[1]d + 20`, id),
		fmt.Sprintf(`DELETE FROM t WHERE id BETWEEN %d AND %[1]d + 60`, id),
		`UPDATE t SET secret = random()`,
		`BEGIN; UPDATE t SET v = 'rolled back'; ROLLBACK`,
	}
	if migrate && sim.random.IntN(4) == 0 {
		choices = []string{`VACUUM`, `DELETE FROM t WHERE id % 3 <> 0`, fmt.Sprintf(`ALTER TABLE t ADD COLUMN c%d`, step),
			`CREATE TABLE saved AS SELECT id, v FROM t; DROP TABLE t; CREATE TABLE t (secret, v, id INT PRIMARY KEY); INSERT INTO t (id, v) SELECT * FROM saved ORDER BY v; DROP TABLE saved`}
	}
	return choices[sim.random.IntN(len(choices))]
}
