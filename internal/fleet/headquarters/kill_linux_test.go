package headquarters_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/internal/dev/testkit"
	"outlog/internal/fleet/headquarters"
	"outlog/node"
	"outlog/outbox"
	"outlog/relay"
)

// TestKilled has 20 shops sell while their lines are cut, and while headquarters, a shop and
// one of three servers are killed with -9. In the end headquarters' log is the union of theirs.
func TestKilled(t *testing.T) {
	if !*soak {
		testkit.OnlyWhole(t)
	}
	t.Parallel() // it mostly waits
	var direct, metered []string
	var lines []*meteringProxy
	var killServer func()
	first := testkit.FreePort(t)
	for _, port := range []int{first, -1, -1} {
		var address string
		address, killServer = hubProcess(t, fmt.Sprintf(`cluster { name: hub, host: "127.0.0.1", port: %d, no_advertise: true, routes: ["nats://127.0.0.1:%d"] }`, port, first))
		line := newMeteringProxy(t, address)
		lines, direct, metered = append(lines, line), append(direct, "nats://"+address), append(metered, "nats://"+line.address)
	}
	near, far := broker.NATS{URL: strings.Join(direct, ",")}, broker.NATS{URL: strings.Join(metered, ",")}
	hq, dir := t.TempDir(), t.TempDir()
	killHeadquarters := startTestProcess(t, "TestHeadquartersProcess", hq, near)
	shops := make([]*shop, 19)
	for i := range shops {
		shops[i] = openShop(t, fmt.Sprint("shop-", i+1), far, node.Options{Dir: t.TempDir(), Relay: relay.Options{Poll: time.Second, BackoffMax: 500 * time.Millisecond}})
	}
	var sold int64 // by each of them
	sellUntil := func(what string, holds func() bool) {
		eventually(t, what, func() bool {
			time.Sleep(sized[time.Duration](80, 300) * time.Millisecond) // the pace of the load
			for _, s := range shops {
				s.sell(2)
			}
			sold += 2
			return holds()
		})
		t.Logf("%s: %s", time.Now().Format(time.TimeOnly), what)
	}
	awaitProgress := func() {
		before := sold
		sellUntil("all shops reach headquarters", func() bool {
			return !slices.ContainsFunc(shops, func(s *shop) bool { return s.node.Status().Upstream.Position <= before })
		})
	}
	killShop := startTestProcess(t, "TestShopProcess", dir, far)
	awaitProgress()
	killHeadquarters()
	killHeadquarters = startTestProcess(t, "TestHeadquartersProcess", hq, near)
	awaitProgress()

	restores := []func(){lines[0].cut(), lines[1].cut(), lines[2].cut()}
	before, end := sold, time.Now().Add(sized(time.Second, time.Minute))
	sellUntil("the end of the cut", func() bool { return time.Now().After(end) })
	for _, s := range shops {
		require.LessOrEqual(t, s.node.Status().Upstream.Position, before, "the line was cut")
	}
	for _, restore := range restores {
		restore()
	}
	awaitProgress()

	killShop()
	killShop = startTestProcess(t, "TestShopProcess", dir, far)
	killServer()
	awaitProgress()
	killHeadquarters()
	killShop()

	h := startCollector(t, hq, near, headquarters.Options{})
	shops = append(shops, openShop(t, "shop-0", far, node.Options{Dir: dir}))
	var logs [][]outbox.Record
	for _, s := range shops {
		logs = append(logs, s.events())
	}
	requireUnion(t, h, logs...)
	for _, s := range shops {
		require.Len(t, h.site(s.name).Logs, 1, "no kill looks like a copy")
	}
	t.Logf("%d events", h.count())
}
