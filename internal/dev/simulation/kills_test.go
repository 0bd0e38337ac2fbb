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
	l := newLife(t, 0, rand.New(rand.NewPCG(testkit.Seed(t), 0)))
	l.targets = l.targets[:1]
	app, crm := l.apps[0], l.targets[0]
	crm.answer(failsOnce())
	text := fmt.Sprintf("database: north.db\nhttp: 127.0.0.1:0\ndeliver:\n  crm: { webhook: %q, backoff: 5ms }\n", crm.url)
	require.NoError(t, os.WriteFile(filepath.Join(l.folder, "outlog.yaml"), []byte(text), 0o600))
	for range kills {
		app.exec(`BEGIN`)
		for range 400 {
			n, e := l.enter(app)
			app.insert(nil, e, n, payloadOf(n))
		}
		app.exec(`COMMIT`)
		l.start()
		enough := len(l.ledger) - 1 - l.random.IntN(380)
		for end := time.Now().Add(testkit.Limit); crm.requests() < enough; time.Sleep(200 * time.Microsecond) {
			require.True(t, time.Now().Before(end))
		}
		l.service.kill()
	}
	l.start()
	l.settle()
	l.service.stop()
	l.checkArrivals()
	newest, repeats := map[string]int{}, 0
	for _, a := range crm.all() {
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
	l.outlog(l.folder, "verify")
}
