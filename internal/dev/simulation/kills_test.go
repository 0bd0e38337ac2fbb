//go:build unix

package simulation

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// TestManyKills kills the service again and again during a backlog of a few aggregates, of which some
// events fail once. No event follows a newer one of its aggregate, and a kill repeats at most the
// one request of each aggregate that was in flight.
func TestManyKills(t *testing.T) {
	t.Parallel()
	const aggregates = 4
	kills := testkit.Sized(4, 30)
	sim := newSimulation(t, 0, rand.New(rand.NewPCG(testkit.Seed(t), 0)))
	sim.targets = sim.targets[:1]
	app, crm := sim.apps[0], sim.targets[0]
	crm.setBehaviour(failsOnce())
	text := fmt.Sprintf("database: north.db\nhttp: 127.0.0.1:0\ndeliver:\n  crm: { webhook: %q, backoff: 5ms }\n", crm.url)
	require.NoError(t, os.WriteFile(filepath.Join(sim.folder, "outlog.yaml"), []byte(text), 0o600))
	for range kills {
		app.exec(`BEGIN`)
		for range 400 {
			n, e := sim.addToLedger(app)
			app.insert(nil, e, n, payloadOf(n))
		}
		app.exec(`COMMIT`)
		sim.start()
		enough := len(sim.ledger) - 1 - sim.random.IntN(380)
		for end := time.Now().Add(testkit.Limit); crm.requestCount() < enough; time.Sleep(200 * time.Microsecond) {
			require.True(t, time.Now().Before(end))
		}
		sim.service.kill()
	}
	sim.start()
	sim.repairAndDrain()
	sim.service.stop()
	sim.checkArrivals()
	newest, repeats := map[string]int{}, 0
	for _, a := range crm.allArrivals() {
		last, seen := newest[a.AggregateID]
		require.GreaterOrEqual(t, a.Payload.N, last, "an older event of %s came after a newer one", a.AggregateID)
		if a.accepted && seen && a.Payload.N == last {
			repeats++
		}
		if a.accepted {
			newest[a.AggregateID] = a.Payload.N
		}
	}
	require.LessOrEqual(t, repeats, kills*aggregates)
	sim.outlog(sim.folder, "verify")
}
