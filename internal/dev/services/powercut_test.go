package services

import (
	"bytes"
	"context"
	cryptorand "crypto/rand"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/consumer"
	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/node"
)

// TestPowerCut cuts the power of one service or of all, and kills the others at the same moment. Without any
// operator, each order that was acknowledged or has left an effect anywhere must then get each effect once.
func TestPowerCut(t *testing.T) {
	if err := testkit.CanRecord(); err != nil {
		t.Skip("THE POWER CUT IS NOT TESTED: ", err)
	}
	t.Parallel()
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	r := recordShop(t)

	victimSets := [][]string{{"inventory"}, {"orders"}, {"payments"}, serviceNames}
	for i := range testkit.Sized(1, 12) {
		victims := victimSets[i%len(victimSets)]

		// The worst moment is just after the victim has passed on an event.
		moments := r.receipts(victims[0])
		require.NotEmpty(t, moments)
		moment, loss := moments[random.IntN(len(moments))], testkit.LoseEverything
		if isOddRound := i/len(victimSets)%2 == 1; isOddRound {
			moment, loss = moment+random.IntN(r.Moments()-moment), testkit.AnyLoss(random)
		}

		t.Run(fmt.Sprintf("%v at %d %v", victims, moment, loss), func(t *testing.T) {
			disk := r.Disk()
			require.NoError(t, disk.Advance(moment))
			afterCut, afterKill := t.TempDir(), t.TempDir()
			require.NoError(t, disk.Cut(afterCut, loss, random))
			require.NoError(t, disk.Cut(afterKill, testkit.LoseNothing, random))
			for _, service := range serviceNames {
				from := afterKill
				if slices.Contains(victims, service) {
					from = afterCut
				}
				replaceData(t, filepath.Join(r.shop.Dir, service), filepath.Join(from, service))
			}

			r.shop.resume(t, r.acknowledgedBy(moment))
		})
	}
}

// listeningShop is the shop in one process. Its services read each other's listeners, so a power cut also
// hits their streams.
type listeningShop struct {
	Dir       string
	Listeners map[string]string
}

func (s listeningShop) start(service string, logger *slog.Logger) (*node.Node, error) {
	opts := node.Options{
		Dir:    filepath.Join(s.Dir, service),
		NATS:   broker.NATS{Name: service, Listen: s.Listeners[service], Token: secret},
		Logger: logger.With("service", service),
	}
	for _, source := range sources[service] {
		listener := broker.NATS{URL: "nats://" + s.Listeners[source], Token: secret}
		opts.Subscribe = append(opts.Subscribe, node.Subscription{Name: source, Start: consumer.Beginning, NATS: listener})
	}

	// A repeated reply gets another payload, and so another id. It would be doubled if the first one had left
	// its service before it was on disk.
	return startService(context.Background(), opts, cryptorand.Text)
}

// resume starts the services, and checks the ledger once they have finished.
func (s listeningShop) resume(t *testing.T, acknowledged []string) {
	nodes := map[string]*node.Node{}
	for _, service := range serviceNames {
		n, err := s.start(service, slog.New(slog.NewTextHandler(t.Output(), nil)))
		require.NoError(t, err)
		defer func() { require.NoError(t, n.Close()) }()
		nodes[service] = n
	}

	// This order passes through every stream behind any event that is being repeated.
	require.NoError(t, placeOrder(t.Context(), nodes["orders"], "after the cut"))
	await(t, func() error {
		l := ledger{}
		for _, n := range nodes {
			effects, err := readEffects(t.Context(), n)
			require.NoError(t, err)
			l.add(t, effects)
		}
		return l.check(slices.AppendSeq(acknowledged, maps.Keys(l)), allEffects...)
	})

	for _, n := range nodes {
		await(t, func() error { return verify(t.Context(), n) })
	}
}

// runRecordedShop places orders, prints each acknowledged one, and exits with some in progress.
func runRecordedShop(settingsJSON string) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), testkit.Limit)
	defer cancel()
	var s listeningShop
	if err := json.Unmarshal([]byte(settingsJSON), &s); err != nil {
		return err
	}

	nodes := map[string]*node.Node{}
	for _, service := range serviceNames {
		if nodes[service], err = s.start(service, slog.Default()); err != nil {
			return err
		}
		if err := platform.DisableReserve(nodes[service].Store().Path()); err != nil { // Each cut would copy it.
			return err
		}
	}

	const ordersInProgress = 3
	for order := range testkit.Sized(4, 20) {
		if err := placeOrder(ctx, nodes["orders"], fmt.Sprint(order)); err != nil {
			return err
		}
		fmt.Println("acknowledged", order)

		if order >= ordersInProgress {
			if err := awaitEffect(ctx, nodes["orders"], effect{fmt.Sprint(order - ordersInProgress), "PaymentTaken"}); err != nil {
				return err
			}
		}
	}
	return nil
}

func awaitEffect(ctx context.Context, n *node.Node, want effect) error {
	for {
		effects, err := readEffects(ctx, n)
		if err != nil {
			return err
		}
		if slices.Contains(effects, want) {
			return nil
		}
		time.Sleep(10 * time.Millisecond)
	}
}

type recording struct {
	*testkit.Recording
	shop listeningShop
}

func recordShop(t *testing.T) recording {
	s := listeningShop{Dir: testkit.RealTempDir(t), Listeners: map[string]string{}}
	for _, service := range serviceNames {
		s.Listeners[service] = testkit.FreeAddress(t)
	}

	trace := filepath.Join(t.TempDir(), "strace")
	require.NoError(t, testkit.Record(trace, t.Output(), []string{roleVariable + "=shop", "GOMAXPROCS=2"}, os.Args[0], toJSON(t, s)))
	r, err := testkit.LoadRecording(trace, s.Dir)
	require.NoError(t, err)
	return recording{Recording: r, shop: s}
}

// receipts returns the moments at which a subscriber committed a page with events of a source.
func (r recording) receipts(source string) (moments []int) {
	// SQLite writes a header before each page of its write-ahead log. Only a commit's has the database's size.
	const frameHeaderBytes = 24
	hasEvents, isCommit := map[string]bool{}, map[string]bool{}

	r.Written(func(at int, file string, data []byte) {
		if !strings.HasSuffix(file, "-wal") {
			return
		}
		if len(data) == frameHeaderBytes {
			isCommit[file] = binary.BigEndian.Uint32(data[4:]) != 0
			return
		}

		hasEvents[file] = hasEvents[file] || bytes.Contains(data, []byte(`"outlog_source":"`+source+`"`))
		if hasEvents[file] && isCommit[file] {
			moments = append(moments, at)
			hasEvents[file] = false
		}
	})
	return moments
}

func (r recording) acknowledgedBy(moment int) (orders []string) {
	for _, said := range r.Said {
		if order, ok := strings.CutPrefix(said.Text, "acknowledged "); ok && said.At <= moment {
			orders = append(orders, strings.TrimSpace(order))
		}
	}
	return orders
}

// replaceData replaces a data directory with another. The database stays the same file, as after a real power
// cut. A new file would count as a copy, and wait for an operator.
func replaceData(t *testing.T, dir, from string) {
	data, err := os.ReadFile(node.DatabasePath(from))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(node.DatabasePath(dir), data, 0o600))
	require.NoError(t, os.Rename(node.DatabasePath(dir), node.DatabasePath(from)))

	require.NoError(t, os.RemoveAll(dir))
	require.NoError(t, os.Rename(from, dir))
}
