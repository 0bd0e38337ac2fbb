//go:build unix

package replicas

import (
	"context"
	cryptorand "crypto/rand"
	"flag"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/replica"
)

var measuresCosts = flag.Bool("costs", false, "measure the figures of docs/reference/benchmarks.md")

// level is how much a program relies on its replica.
type level struct {
	name         string
	holds, waits bool
}

// costs are the sums of several machines' lives at one level.
type costs struct {
	lifetime                 time.Duration
	uploads                  int
	confirmed, lost, ghosts  int
	mu                       sync.Mutex
	answerTimes, delayOfEach []time.Duration
}

func (c *costs) add(times *[]time.Duration, d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	*times = append(*times, d)
}

func median(times []time.Duration) time.Duration {
	return slices.Sorted(slices.Values(times))[len(times)/2].Round(100 * time.Microsecond)
}

// TestCosts measures what each level costs, and what a death loses.
func TestCosts(t *testing.T) {
	if !*measuresCosts {
		testkit.RunsElsewhere(t, "it is a benchmark; use -costs")
	}
	const deaths = 5
	random := rand.New(rand.NewPCG(testkit.Seed(t), 3))
	levels := []level{
		{name: "hold_deliveries: false"},
		{name: "held deliveries", holds: true},
		{name: "WaitReplicated", holds: true, waits: true},
	}

	// The levels alternate, so that a busy machine affects all of them.
	sums := make([]costs, len(levels))
	for range deaths {
		for i, l := range levels {
			sums[i].measureLife(t, l, 5*time.Second+time.Duration(random.Int64N(int64(time.Second))))
		}
	}

	for i, l := range levels {
		c := &sums[i]
		t.Logf("%s: %d of %d confirmed orders lost, %d lost ones delivered; %.1f uploads/s, answer %v, delivery %v",
			l.name, c.lost, c.confirmed, c.ghosts, float64(c.uploads)/c.lifetime.Seconds(),
			median(c.answerTimes), median(c.delayOfEach))
		if l.holds {
			require.Zero(t, c.ghosts)
		}
		if l.waits {
			require.Zero(t, c.lost)
		}
	}
}

// measureLife runs a machine with four customers, and kills it after a time.
func (c *costs) measureLife(t *testing.T, l level, lifetime time.Duration) {
	m := newMachine(t, newFolder(t))
	opts := node.Options{Dir: filepath.Dir(m.path(logFile)), NoBroker: true}
	opts.Replica = replica.At(m.bucket.url(""))
	opts.Replica.NoHold = !l.holds
	n, err := node.Open(t.Context(), opts)
	require.NoError(t, err)
	defer n.Close()

	seen := &ledger{}
	send := consumer.Do("Placed", func(_ context.Context, e consumer.Event[string]) error {
		c.add(&c.delayOfEach, time.Since(e.CreatedAt))
		seen.record("delivered", event{ID: e.ID})
		return nil
	})
	require.NoError(t, n.Handle(consumer.Options{Name: "crm", Start: consumer.Beginning, Routes: []consumer.Route{send}}))
	require.NoError(t, n.WaitReplicated(t.Context()))
	require.NoError(t, n.Start(t.Context()))

	uploadsBefore := m.countUploads(t)
	users := newClients(t)
	for range 4 {
		users.repeat(80*time.Millisecond, func(ctx context.Context) error { return c.serveCustomer(ctx, n, l, seen) })
	}
	time.Sleep(lifetime)

	confirmed, delivered := seen.events("confirmed"), seen.events("delivered")
	m.bucket.cutOff(t, logName)
	users.stop()
	require.NoError(t, n.Close())
	c.lifetime += lifetime
	c.uploads += m.countUploads(t) - uploadsBefore

	successor := m.newSuccessor(t)
	survivors := queryMap(t, openDatabase(t, successor.path(logFile)), `SELECT event_id, position FROM outbox`)
	c.confirmed += len(confirmed)
	c.lost += countMissing(confirmed, survivors)
	c.ghosts += countMissing(delivered, survivors)
}

func (c *costs) serveCustomer(ctx context.Context, n *node.Node, l level, seen *ledger) error {
	startedAt := time.Now()
	placed, err := placeOrder(ctx, n, cryptorand.Text(), "")
	if err != nil {
		return err
	}
	if l.waits {
		if err := n.WaitReplicated(ctx); err != nil {
			return err
		}
	}

	c.add(&c.answerTimes, time.Since(startedAt))
	seen.record("confirmed", placed)
	return nil
}

// countUploads counts the files of commits in the log's replica. Compactions are not among them.
func (m *machine) countUploads(t *testing.T) int {
	files, err := filepath.Glob(m.bucket.(folder).links(logName)[0] + ".data/ltx/0/*.ltx")
	require.NoError(t, err)
	return len(files)
}

func countMissing(events, survivors map[string]int64) (missing int) {
	for id := range events {
		if survivors[id] == 0 {
			missing++
		}
	}
	return missing
}

// TestCostsInRequests counts the requests of `outlog run` with two files and a webhook, for one period of the
// maintenance's listings.
func TestCostsInRequests(t *testing.T) {
	if !*measuresCosts {
		testkit.RunsElsewhere(t, "it is a benchmark; use -costs")
	}
	const settling, measured, month = 70 * time.Second, 10 * time.Minute, 30 * 24 * time.Hour
	gaps := map[string]time.Duration{"idle": 0, "one a minute": time.Minute, "one a second": time.Second, "20 a second": 50 * time.Millisecond}

	var shops sync.WaitGroup // They mostly wait, so -parallel must not limit them.
	defer shops.Wait()
	for name, gap := range gaps {
		shops.Go(func() {
			t.Run(name, func(t *testing.T) {
				b, seen := newS3Bucket(t), &ledger{}
				s := newShop(t, newMachine(t, b))
				s.startOutlog(t, recordingTarget(t, seen))
				s.deliverOrder(t, seen)
				time.Sleep(settling)

				before, beganAt, orders := b.requests.Load(), time.Now(), 0
				for ; gap > 0 && time.Since(beganAt) < measured; orders++ {
					_, err := s.placeOrder()
					require.NoError(t, err)
					time.Sleep(time.Until(beganAt.Add(time.Duration(orders+1) * gap)))
				}
				time.Sleep(measured - time.Since(beganAt))

				requests := b.requests.Load() - before
				t.Logf("%d requests for %d orders, or %d a month", requests, orders, requests*int64(month/measured))
				s.mustRun(t, outlogProgram, "status", "--check")
			})
		})
	}
}
