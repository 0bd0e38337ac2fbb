//go:build unix

package replicas

import (
	"context"
	cryptorand "crypto/rand"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/outbox"
	"outlog/replica"
	"outlog/store"
)

// noFault stands for a name in the replica if nothing is cut off before a machine dies.
const noFault = "nothing"

// history returns each fault at least once, in a random order.
func history(random *rand.Rand, faults ...string) (steps []string) {
	for range testkit.Sized(1, 2) {
		steps = append(steps, faults...)
	}
	random.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
	return steps
}

// precedeDeath cuts off a name at a random time, and leaves time for events to leave that the replica lacks.
func (m *machine) precedeDeath(t *testing.T, name string, random *rand.Rand) {
	t.Log("cut off:", name)
	time.Sleep(time.Duration(random.IntN(500)) * time.Millisecond)

	if name != noFault {
		m.bucket.cutOff(t, name)
		time.Sleep(time.Second)
	}
}

// TestMachineDies kills machines under load. Each successor begins with only the replica.
func TestMachineDies(t *testing.T) {
	t.Parallel()
	t.Run("outlog run", testServiceDies)
	t.Run("Go program", testProgramDies)
}

func testServiceDies(t *testing.T) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 1))
	ways := []string{"webhook", "worker", "mqtt", "stream", "site", "feed", "followed feed"}
	seen := &ledger{}
	hq, broker := startHeadquarters(t), startMQTTBroker(t, seen)

	// startReceivers starts outlog with every way out.
	startReceivers := func(s *shop, users *clients) *process {
		stream := testkit.FreeAddress(t)
		webhook := startWebhook(t, func(e event) error {
			seen.record("webhook", e)
			time.Sleep(30 * time.Millisecond)
			return s.recordWork("webhook", e)
		})
		s.write(t, "nats.token", natsToken)
		outlog := s.startOutlog(t, fmt.Sprintf(`
capture: { stock: { columns: all } }
join: file:%s
nats: { listen: %s, name: shop, token: "file:nats.token" }
deliver:
  webhook: { webhook: %s, types: [OrderPlaced], concurrency: 2 }
  worker: { pull: true, types: [OrderPlaced] }
  mqtt: { mqtt: %s }`, hq.tokenFile, stream, webhook, broker))

		users.repeat(time.Millisecond, func(ctx context.Context) error { return s.work(ctx, seen) })
		users.repeat(50*time.Millisecond, func(ctx context.Context) error { return readStream(ctx, seen, stream) })
		users.repeat(200*time.Millisecond, func(ctx context.Context) error { return s.readFeed(ctx, seen, "feed", "") })
		users.repeat(50*time.Millisecond, func(ctx context.Context) error {
			return s.readFeed(ctx, seen, "followed feed", "follow=true")
		})
		return outlog
	}

	s := newShop(t, newMachine(t, newBucket(t)))
	var head int64
	for _, f := range history(random, noFault, claimsName, logName, appName) {
		users := newClients(t)
		outlog := startReceivers(s, users)
		s.startLoad(users)
		eventually(t, "headquarters has a new event", func() bool {
			before := len(seen.events("site"))
			hq.record(t, seen)
			return len(seen.events("site")) > before
		})
		seen.awaitMore(t, head, "webhook", "worker", "mqtt", "stream", "feed", "followed feed")

		s.precedeDeath(t, f, random)
		outlog.kill()
		users.stop()
		hq.record(t, seen)

		s = newShop(t, s.newSuccessor(t))
		head = s.requireConsistent(t, seen, ways)
	}

	// No delivery counts as done whose work was lost.
	startReceivers(s, newClients(t))
	eventually(t, "every order has the work of both receivers", func() bool {
		return count(t, s.db, "work") == 2*count(t, s.db, "orders")
	})
}

// startLoad makes events in each of the three ways.
func (s *shop) startLoad(users *clients) {
	users.repeat(20*time.Millisecond, func(context.Context) error {
		_, err := s.placeOrder()
		return err
	})
	users.repeat(50*time.Millisecond, func(context.Context) error {
		_, err := s.db.Exec(`INSERT INTO stock VALUES (?, 1)`, cryptorand.Text())
		return err
	})
	users.repeat(30*time.Millisecond, func(ctx context.Context) error { return s.postEvent(ctx, "home") })
}

// requireConsistent checks the restored files, and returns the log's head.
func (s *shop) requireConsistent(t *testing.T, seen *ledger, ways []string) (head int64) {
	t.Helper()
	s.mustRun(t, outlogProgram, "verify", "--no-stream", "--dir", filepath.Dir(logFile))
	log := openDatabase(t, s.path(logFile))
	defer log.Close()
	seen.requireInLog(t, log, ways...)

	rows := queryMap(t, s.db, `SELECT id, 1 FROM orders UNION SELECT id, 1 FROM stock`)
	for id := range queryMap(t, log, `SELECT aggregate_id, 1 FROM outbox WHERE type <> 'Viewed'`) {
		require.Contains(t, rows, id, "the log has an event whose row is lost")
	}

	require.NoError(t, log.QueryRow(`SELECT max(position) FROM outbox`).Scan(&head))
	return head
}

func testProgramDies(t *testing.T) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 2))
	ways := []string{"Do", "Do next to Apply", "confirmed"}
	seen := &ledger{}

	m := newMachine(t, newBucket(t))
	var head int64
	for _, f := range history(random, noFault, claimsName, logName) {
		n := m.startProgram(t, node.Options{})
		require.NoError(t, n.Handle(recordingConsumer("plain", "Do", seen)))
		mixed := recordingConsumer("mixed", "Do next to Apply", seen)
		mixed.Routes = append(mixed.Routes,
			consumer.Apply("Paid", func(context.Context, *store.Tx, consumer.Event[string]) error { return nil }))
		require.NoError(t, n.Handle(mixed))

		// Some customers wait for a confirmation, and the others keep the log ahead of the replica.
		users := newClients(t)
		aggregates := []string{"1", "2", "3"}
		for _, aggregate := range aggregates {
			users.repeat(10*time.Millisecond, func(ctx context.Context) error {
				_, err := placeOrder(ctx, n, aggregate, "")
				return err
			})
			users.repeat(100*time.Millisecond, func(ctx context.Context) error { return confirmOrder(ctx, n, seen) })
		}
		seen.awaitMore(t, head, ways...)

		// A stop stands for the death, so its last upload must fail.
		m.precedeDeath(t, f, random)
		m.bucket.cutOff(t, logName)
		users.stop()
		require.NoError(t, n.Close())

		m = m.newSuccessor(t)
		m.mustRun(t, outlogProgram, "verify", "--no-stream", "--dir", filepath.Dir(logFile))
		log := openDatabase(t, m.path(logFile))
		seen.requireInLog(t, log, ways...)
		require.NoError(t, log.QueryRow(`SELECT max(position) FROM outbox`).Scan(&head))
		require.NoError(t, log.Close())
	}
}

// startProgram runs a node with held deliveries in the test's process.
func (m *machine) startProgram(t *testing.T, opts node.Options) *node.Node {
	opts.Dir = filepath.Dir(m.path(logFile))
	opts.NoBroker = true
	opts.Logger = slog.New(slog.DiscardHandler)
	opts.Replica = replica.At(m.bucket.url(""))

	n, err := node.Open(t.Context(), opts)
	require.NoError(t, err)
	t.Cleanup(func() { _ = n.Close() })
	require.NoError(t, n.Start(t.Context()))
	return n
}

func recordingConsumer(name, way string, seen *ledger) consumer.Options {
	send := consumer.Do("Placed", func(_ context.Context, e consumer.Event[string]) error {
		seen.record(way, event{ID: e.ID, Position: e.Position})
		return nil
	})
	return consumer.Options{Name: name, Start: consumer.Beginning, Routes: []consumer.Route{send}}
}

func placeOrder(ctx context.Context, n *node.Node, id, note string) (placed event, err error) {
	err = n.Update(ctx, func(tx *store.Tx) error {
		appended, err := n.Append(ctx, tx, outbox.Event{AggregateType: "order", AggregateID: id, Type: "Placed", Data: note})
		if err != nil {
			return err
		}
		placed = event{ID: appended[0].ID, Position: appended[0].Position}
		return nil
	})
	return placed, err
}

// confirmOrder places an order, and records it once the replica has it.
func confirmOrder(ctx context.Context, n *node.Node, seen *ledger) error {
	placed, err := placeOrder(ctx, n, cryptorand.Text(), "")
	if err != nil {
		return err
	}
	if err := n.WaitReplicated(ctx); err != nil {
		return err
	}
	seen.record("confirmed", placed)
	return nil
}
