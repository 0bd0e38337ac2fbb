package standalone

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/consumer"
	"outlog/internal/cli"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/delivery"
	"outlog/node"
	"outlog/ops"
	"outlog/outbox"
	"outlog/store"
	"outlog/target"
)

// storedKey matches the separator in the stored aggregate id of a received event, in any escaping.
var storedKey = regexp.MustCompile(`(?i)\x1e|\\x1e|\\u001e|\\036|%1e|&#30;|\x{fffd}|o-1\S{0,6}from`)

const listenerToken = "0123456789abcdef"

// goService is a running Go program without HTTP.
type goService struct {
	*node.Node
	t    *testing.T
	stop func()
}

func startGoService(t *testing.T, opts node.Options, setups ...func(*testing.T, *node.Node)) goService {
	opts.Logger = slog.New(slog.DiscardHandler)
	opts.DrainTimeout = 100 * time.Millisecond
	n, err := node.Open(t.Context(), opts)
	require.NoError(t, err)
	for _, setup := range setups {
		setup(t, n)
	}

	ctx, cancel := context.WithCancel(t.Context())
	ran := make(chan error, 1)
	go func() { ran <- n.Run(ctx) }()
	stop := sync.OnceFunc(func() {
		cancel()
		require.NoError(t, errors.Join(<-ran, n.Close()))
	})
	t.Cleanup(stop)
	return goService{n, t, stop}
}

// startOrders starts a source whose events are two days old.
func startOrders(t *testing.T, address string) goService {
	return startGoService(t, node.Options{
		Dir:  t.TempDir(),
		NATS: broker.NATS{Name: "orders", Listen: address, Token: listenerToken},
		Now:  func() time.Time { return time.Now().Add(-48 * time.Hour) },
	})
}

func subscriberOptions(dir, address string) node.Options {
	return node.Options{Dir: dir, Subscribe: []node.Subscription{{
		Name:  "orders",
		Start: consumer.Beginning,
		Types: []string{"Order*"},
		NATS:  broker.NATS{URL: "nats://" + address, Token: listenerToken},
	}}}
}

// add appends an event of an order, and returns its id.
func (s goService) add(orderID, eventType string) (id string) {
	require.NoError(s.t, s.Update(s.t.Context(), func(tx *store.Tx) error {
		appended, err := s.Append(s.t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: orderID, Type: eventType, Data: 1})
		if err != nil {
			return err
		}
		id = appended[0].ID
		return nil
	}))
	return id
}

func (s goService) page(path string) string {
	server := httptest.NewServer(ops.Authorized(ops.Handler(s.Node)))
	defer server.Close()
	response, err := http.Get(server.URL + path)
	require.NoError(s.t, err)
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	require.NoError(s.t, err)
	require.Equal(s.t, http.StatusOK, response.StatusCode, path)
	require.NotRegexp(s.t, storedKey, string(body), path)
	return string(body)
}

// succeed runs a command, and returns all that it has printed.
func succeed(t *testing.T, line string) string {
	t.Helper()
	c := call(t, t.Context(), line)
	require.Zero(t, c.status, "%s: %s%s", line, c.stdout, c.stderr)
	require.NotRegexp(t, storedKey, c.stdout+c.stderr, line)
	return c.stdout + c.stderr
}

func awaitPrinted(t *testing.T, line, pattern string) {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		assert.Regexp(c, pattern, call(t, t.Context(), line).stdout)
	}, testkit.Limit, 50*time.Millisecond)
}

func TestOperatorResolvesSubscription(t *testing.T) {
	enterWorkingDir(t, nil)
	address := testkit.FreeAddress(t)
	opts := subscriberOptions("data", address)
	opts.NoBroker = true
	orders := startOrders(t, address)
	stock := startGoService(t, opts)

	orders.add("o-1", "OrderPlaced")
	orders.add("o-1", "Viewed")
	awaitPrinted(t, "status --dir data", `orders +receiving +0 .* ago +\d+ +[0-9a-f]{16} .*\norders: Types has dropped 1 Viewed`)
	require.NoError(t, stock.Drain(testkit.Limited(t))) // The live state follows the commit.
	require.Contains(t, stock.page("/metrics"), `outlog_subscription_up{source="orders"} 1`)
	require.Contains(t, stock.page("/metrics"), `outlog_subscription_lag_events{source="orders"} 0`)
	require.Regexp(t, `outlog_subscription_last_contact_time_seconds{source="orders"} [1-9]`, stock.page("/metrics"))
	require.Contains(t, stock.page("/metrics"), `outlog_subscription_dropped_events_total{source="orders"} 1`)
	require.Contains(t, call(t, t.Context(), "subscriptions accept orders --dir data").stderr, "nothing to accept")
	require.Contains(t, call(t, t.Context(), "subscriptions remove orders --dir data").stderr, "still subscribes")

	// Like a killed service, a backup has stored that it is receiving.
	require.Contains(t, succeed(t, "backup copy --dir=data"), "subscriptions wait for your decision")
	require.Regexp(t, `orders +stopped +unknown`, succeed(t, "status --dir copy"))
	require.Contains(t, succeed(t, "status --dir copy --json"), `"lag":null`)

	// The source goes down.
	orders.stop()
	awaitPrinted(t, "status --dir data", `(?s)orders +unreachable +unknown.*subscription orders: the source`)
	require.Contains(t, stock.page("/status"), "Events from orders do not arrive.")
	require.Contains(t, stock.page("/metrics"), `outlog_subscription_up{source="orders"} 0`)
	require.NotContains(t, stock.page("/metrics"), `outlog_subscription_lag_events{`)

	// It returns with another database.
	orders = startOrders(t, address)
	orders.add("o-2", "OrderPlaced")
	id := orders.add("o-2", "OrderPaid")
	awaitPrinted(t, "status --dir data", `orders +other log`)
	require.Equal(t, cli.ExitWarning, call(t, t.Context(), "status --check --dir data").status)
	stock.stop()
	require.Contains(t, call(t, t.Context(), "doctor --dir data").stdout, "outlog subscriptions accept")

	t.Setenv("SUDO_USER", "ada")
	stock = startGoService(t, opts)
	require.Contains(t, succeed(t, "subscriptions accept orders --sequence 2 --dir data"), "earlier history may arrive")
	awaitPrinted(t, "events --dir data", id)
	require.Contains(t, succeed(t, "status --dir data"), "orders: at least 1 event was given up")
	stock.stop()

	// The program drops the source.
	startGoService(t, node.Options{Dir: "data", NoBroker: true})
	awaitPrinted(t, "status --dir data", `orders +former`)
	require.JSONEq(t, `{"removed": "orders"}`, succeed(t, "subscriptions remove orders --dir data --json"))
	require.NotContains(t, succeed(t, "status --dir data"), "SOURCE")
	require.Regexp(t, `(?s)accepted +- +ada \(command\) +subscription orders.*removed +- +ada \(command\) +subscription orders`, succeed(t, "history --dir data"))

	// The backup is started.
	opts.Dir = "copy"
	stock = startGoService(t, opts)
	awaitPrinted(t, "status --dir copy", `orders +copy`)
	stock.stop()
	require.Regexp(t, `^the subscriptions of log \w+ continue`, succeed(t, "identity keep --dir copy"))
	require.Regexp(t, `orders +stopped`, succeed(t, "status --dir copy"))
}

// addStockConsumers adds a consumer that replies, one that fails at OrderPaid, and a target without types.
func addStockConsumers(t *testing.T, n *node.Node) {
	reply := consumer.Apply("OrderPlaced", func(ctx context.Context, tx *store.Tx, e consumer.Event[int]) error {
		_, err := n.Append(ctx, tx, outbox.Event{AggregateType: "stock", AggregateID: "tea", Type: "Reserved", Data: 1})
		return err
	})
	mail := consumer.DoAny([]string{"Order*"}, func(_ context.Context, e consumer.Event[[]byte]) error {
		if e.Type == "OrderPaid" {
			return consumer.Permanent(errors.New("no address"))
		}
		return nil
	})
	require.NoError(t, n.Handle(consumer.Options{Name: "reserve", Start: consumer.Beginning, Routes: []consumer.Route{reply}}))
	require.NoError(t, n.Handle(consumer.Options{Name: "mail", Start: consumer.Beginning, Routes: []consumer.Route{mail}}))

	receiver := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(receiver.Close)
	webhook := target.Webhook{URL: receiver.URL, Secrets: []string{"whsec_" + strings.Repeat("A", 32)}}
	_, err := target.Add(t.Context(), n, target.Options{Name: "crm", Start: consumer.Beginning, To: webhook})
	require.NoError(t, err)
}

func TestCommandsAndPagesShowReceivedEvents(t *testing.T) {
	enterWorkingDir(t, nil)
	address := testkit.FreeAddress(t)
	orders := startOrders(t, address)
	stock := startGoService(t, subscriberOptions("data", address), addStockConsumers)

	own := stock.add("o-1", "Noted")
	dropped := orders.add("o-1", "Viewed")
	placed := orders.add("o-1", "OrderPlaced")
	dead := orders.add("o-1", "OrderPaid")
	blocked := orders.add("o-1", "OrderShipped")
	for range 3 {
		orders.add("o-10", "OrderSeen")
	}
	other := orders.add("o-10", "OrderPaid")
	awaitPrinted(t, "events --dir data", other)
	require.NoError(t, stock.Drain(testkit.Limited(t)))

	t.Run("no output has a stored key", func(t *testing.T) {
		for _, line := range []string{
			"status", "targets", "events", "events --id " + dead, "explain o-1", "explain stock/tea", "history", "doctor",
			"deliveries", "deliveries --group", "deliveries --state waiting", "deliveries --state delivered",
		} {
			for _, format := range []string{"", " --json"} {
				c := call(t, t.Context(), line+format+" --dir data")
				require.NotEmpty(t, c.stdout, "%s: %s", line, c.stderr)
				require.NotRegexp(t, storedKey, c.stdout+c.stderr, line)
			}
		}
		for _, path := range []string{"", "/find", "/find?q=o-1", "/deliveries", "/consumer/mail", "/event/" + blocked} {
			require.Contains(t, stock.page("/status"+path), "from orders", path)
		}
		require.Contains(t, stock.page("/events?aggregate=order/o-1"), dead)
		require.Contains(t, stock.page("/readyz"), "order/o-1")
	})

	t.Run("explain names the source", func(t *testing.T) {
		text := succeed(t, "explain --dir data "+placed)
		require.Regexp(t, `(?s)received from orders.*crm +skipped: .*without Types.*led to +\w+ Reserved`, text)
		require.NotRegexp(t, `relay|committed`, text)
		require.Contains(t, call(t, t.Context(), "explain --dir data "+dropped).stderr, "Types dropped it")
	})

	t.Run("an aggregate has the events of all sources", func(t *testing.T) {
		for _, line := range []string{"explain o-1", "explain order/o-1", "events --aggregate order/o-1"} {
			text := succeed(t, line+" --dir data")
			require.Regexp(t, "(?s)"+strings.Join([]string{own, placed, dead, blocked}, ".*"), text)
			require.NotContains(t, text, other)
		}
	})

	t.Run("old received events hide no recent ones", func(t *testing.T) {
		for _, text := range []string{succeed(t, "events --since 1h --dir data"), stock.page("/status/find?since=1h")} {
			require.Contains(t, text, own)
			require.NotContains(t, text, placed)
		}
	})

	t.Run("actions find the aggregate", func(t *testing.T) {
		succeed(t, "retry o-10 --dir data")
		awaitPrinted(t, "explain --dir data "+other, `(?s)mail +dead.*retried`)
		succeed(t, "discard order/o-1 --reason test --dir data")
		succeed(t, "resend o-1 --target mail --dir data")
		require.Contains(t, succeed(t, "explain --dir data "+placed), "resent")
		require.NotContains(t, succeed(t, "deliveries --state dead --dir data"), dead)
		require.Contains(t, succeed(t, "deliveries --state dead --dir data"), other)
	})

	t.Run("maintenance expects only own events on the stream", func(t *testing.T) {
		require.NoError(t, stock.Drain(testkit.Limited(t)))
		stock.stop()

		require.Contains(t, succeed(t, "status --dir data"), "published through sequence 2")
		require.Regexp(t, `events on the stream +2 events`, succeed(t, "verify --dir data"))
		require.Contains(t, succeed(t, "reconcile --dry-run --dir data"), "stream and log agree")
		succeed(t, "recover --dir data")
		require.Contains(t, call(t, t.Context(), "clear --yes --dir data").stderr, "not a log of outlog run")

		execSQL(t, "data", `UPDATE outlog_publications SET published_at = 0`) // Pruning spares recent publications.
		succeed(t, "prune --through 4 --archive archive --dir data")
		succeed(t, "verify --dir data")
		require.Regexp(t, placed+`.*"aggregate_id":"o-1",`, readOnlyArchive(t, "archive"))
	})
}

func readOnlyArchive(t *testing.T, dir string) string {
	paths, err := filepath.Glob(filepath.Join(dir, "*.zst"))
	require.NoError(t, err)
	require.Len(t, paths, 1)
	file, err := os.Open(paths[0])
	require.NoError(t, err)
	defer file.Close()

	reader, err := zstd.NewReader(file)
	require.NoError(t, err)
	defer reader.Close()
	text, err := io.ReadAll(reader)
	require.NoError(t, err)
	return string(text)
}

func TestSiteExpectsToSendOnlyItsOwnEvents(t *testing.T) {
	enterWorkingDir(t, nil)
	hqOptions := node.Options{Dir: "hq", Hub: testkit.FreeAddress(t), NoBroker: true}
	hq := startGoService(t, hqOptions)
	token := call(t, t.Context(), "sites add shop --dir hq --url wss://"+hqOptions.Hub).stdout
	hq.stop()

	// Neither of the site's relays reaches its server.
	address := testkit.FreeAddress(t)
	opts := subscriberOptions("data", address)
	opts.Join = strings.TrimSpace(token)
	opts.NATS = broker.NATS{URL: "nats://" + testkit.FreeAddress(t), Subject: "shop"}
	orders := startOrders(t, address)
	site := startGoService(t, opts)
	awaitPrinted(t, "events --dir data", orders.add("o-1", "OrderPlaced"))
	own := site.add("o-1", "Noted")
	last := orders.add("o-1", "OrderPaid")
	awaitPrinted(t, "events --dir data", last)

	require.Regexp(t, `relay +0 +1 +\S+s .*\nheadquarters +0 +1 +\S+s `, succeed(t, "status --dir data"))
	require.Contains(t, site.page("/metrics"), "outlog_relay_lag_events 1\n")
	require.NotRegexp(t, `relay|headquarters`, succeed(t, "explain --dir data "+last))

	count, ids, err := new(delivery.SiteBacklog).Read(t.Context(), site.Store().Engine().Reader(), 0, 0, 10)
	require.NoError(t, err)
	require.EqualValues(t, 1, count)
	require.Equal(t, own, ids)
	unsent, err := delivery.ReadUnsent(t.Context(), site.Store().Engine().Reader(), 0)
	require.NoError(t, err)
	require.Equal(t, own, unsent.NextID)

	site.stop()
	startGoService(t, hqOptions)
	opts.NATS = broker.NATS{}
	site = startGoService(t, opts)
	require.NoError(t, site.Drain(testkit.Limited(t)))
	awaitPrinted(t, "sites --dir hq", `shop +\S+ +1 +0 +- +current`)

	// A received event needs no upload to be pruned, and headquarters does not miss it.
	site.stop()
	succeed(t, "prune --older-than 1h --dir data")
	require.NotContains(t, succeed(t, "events --dir data"), "OrderPlaced")
	succeed(t, "verify --dir data")
	startGoService(t, opts).add("o-2", "Noted")
	awaitPrinted(t, "sites --dir hq", `shop +\S+ +2 +0 +- +current`)
}

func TestResetBeforeTheStartWarnsOnASubscriber(t *testing.T) {
	testkit.OnlyWhole(t)
	enterWorkingDir(t, nil)
	address := testkit.FreeAddress(t)
	orders := startOrders(t, address)
	stock := startGoService(t, subscriberOptions("data", address))
	for _, service := range []goService{orders, stock} {
		service.add("o-1", "Viewed")
		for _, name := range []string{"first", "second"} {
			require.NoError(t, service.Handle(consumer.Options{
				Name:   name,
				Start:  consumer.Now,
				Routes: []consumer.Route{consumer.Do("Viewed", func(context.Context, consumer.Event[int]) error { return nil })},
				Clear:  func(context.Context, *store.Tx, int64) error { return nil },
			}))
			require.NoError(t, service.WaitApplied(testkit.Limited(t), name, 0))
		}
	}

	const risk = "before the consumer's start"
	require.Contains(t, succeed(t, "targets reset first --to 0 --dir data"), risk)
	require.Contains(t, succeed(t, "targets reset second --to beginning --no-wait --dir data"), risk)

	t.Chdir(filepath.Dir(orders.Store().Path()))
	require.NotContains(t, succeed(t, "targets reset first --to 0 --dir ."), risk, "orders is no subscriber")
}
