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
	const (
		aggregates       = 4
		eventsPerKill    = 400
		maxBacklogAtKill = 380
	)
	kills := testkit.Sized(4, 30)

	sim := newSimulation(t, 0, rand.New(rand.NewPCG(testkit.Seed(t), 0)))
	sim.targets = sim.targets[:1]
	app, crm := sim.apps[0], sim.targets[0]
	crm.setBehaviour(failsOnce())
	const configFormat = "database: north.db\nhttp: 127.0.0.1:0\ndeliver:\n  crm: { webhook: %q, backoff: 5ms }\n"
	config := fmt.Sprintf(configFormat, crm.url)
	require.NoError(t, os.WriteFile(filepath.Join(sim.folder, "outlog.yaml"), []byte(config), 0o600))

	for range kills {
		app.exec(`BEGIN`)
		for range eventsPerKill {
			n, e := sim.addToLedger(app)
			app.insert(nil, e, n, payloadOf(n))
		}
		app.exec(`COMMIT`)

		sim.start()
		requestsBeforeKill := len(sim.ledger) - 1 - sim.random.IntN(maxBacklogAtKill)
		deadline := time.Now().Add(testkit.Limit)
		for crm.requestCount() < requestsBeforeKill {
			require.True(t, time.Now().Before(deadline), "the deliveries have stalled")
			time.Sleep(200 * time.Microsecond)
		}
		sim.service.kill()
	}
	sim.start()
	sim.repairAndDrain()
	sim.service.stop()

	sim.checkArrivals()
	newest := map[string]int{} // the last accepted event of each aggregate
	repeats := 0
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
