package headquarters_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/health"
	"outlog/internal/fleet"
	"outlog/internal/fleet/headquarters"
	"outlog/node"
	"outlog/store"
)

// ownHub makes collect start headquarters' own hub.
var ownHub = broker.NATS{Listen: "127.0.0.1:0"}

// join starts a site with a token.
func join(t *testing.T, name, token, dir string) *shop {
	t.Helper()
	return open(t, name, broker.NATS{}, node.Options{Dir: dir, Join: token, NoBroker: true})
}

// TestTokens adds a site, revokes it, and gives it a new token, all while headquarters runs.
func TestTokens(t *testing.T) {
	t.Parallel()
	h, dir := collect(t, t.TempDir(), ownHub, headquarters.Options{}), t.TempDir()
	add := func(in headquarters.Invitation) (fleet.Token, error) { return headquarters.Add(t.Context(), h.db, in) }
	_, err := add(headquarters.Invitation{Site: "shop"})
	require.ErrorIs(t, err, headquarters.ErrNoURL)
	_, err = add(headquarters.Invitation{Site: "*", URL: "wss://" + h.hub})
	require.ErrorIs(t, err, fleet.ErrSite)
	require.ErrorIs(t, headquarters.Revoke(t.Context(), h.db, "shop"), headquarters.ErrNoToken)

	token, err := add(headquarters.Invitation{Site: "shop", URL: "wss://" + h.hub})
	require.NoError(t, err)
	require.Equal(t, headquarters.Invited, h.site("shop").State)
	_, err = add(headquarters.Invitation{Site: "shop"})
	require.ErrorIs(t, err, headquarters.ErrHasToken)
	s := join(t, "shop", token.Reveal(), dir)
	s.sell(3)
	h.waitFor(3)
	h.waitUntil("shop", headquarters.Current)

	require.NoError(t, headquarters.Revoke(t.Context(), h.db, "shop"))
	s.sell(2)
	eventually(t, "the site says why", func() bool {
		return strings.Contains(s.node.Status().Upstream.LastError, "revoked or replaced this token")
	})
	require.NotContains(t, s.node.Status().Upstream.LastError, token.Secret)
	requireRejected(t, s, "revoked or replaced this token")
	require.Equal(t, 3, h.count())
	require.Equal(t, headquarters.Revoked, h.site("shop").State)

	s.stop()
	second, err := add(headquarters.Invitation{Site: "shop"})
	require.NoError(t, err)
	require.Equal(t, token.Pin, second.Pin)
	requireUnion(t, h, join(t, "shop", second.Reveal(), dir).events())
	require.Len(t, h.waitUntil("shop", headquarters.Current).Logs, 1)

	h.stop()
	stored, err := os.ReadFile(node.DatabasePath(h.dir))
	require.NoError(t, err)
	require.False(t, bytes.Contains(stored, []byte(second.Secret)), "only the hash is stored")
}

// requireRejected waits until the site has a problem that says why it needs a new token.
func requireRejected(t *testing.T, s *shop, why string) {
	t.Helper()
	eventually(t, "the site has a problem", func() bool {
		return slices.ContainsFunc(s.node.Health(t.Context()), func(r health.Reason) bool {
			return r.Severity == health.Problem && !r.NotReady && strings.Contains(r.Detail, why)
		})
	})
}

// TestTokenOfALostHeadquarters joins a hub that has another key than the token's.
func TestTokenOfALostHeadquarters(t *testing.T) {
	t.Parallel()
	lost, h := collect(t, t.TempDir(), ownHub, headquarters.Options{}), collect(t, t.TempDir(), ownHub, headquarters.Options{})
	requireRejected(t, join(t, "shop", lost.invite("shop", h.hub), t.TempDir()), "has lost its database")
}

// TestSwappedTokens gives two sites each other's token, and then their own again.
func TestSwappedTokens(t *testing.T) {
	t.Parallel()
	h, sold := collect(t, t.TempDir(), ownHub, headquarters.Options{}), 0
	tokens := map[string]string{"a": h.invite("a", h.hub), "b": h.invite("b", h.hub)}
	run := func(name, dir string) {
		s := join(t, name, tokens[name], dir)
		s.sell(1)
		sold++
		h.waitFor(sold)
		s.stop()
	}
	notes := func(name string) string {
		s := h.site(name)
		return strings.Join(s.Notes(), "\n")
	}
	dirA, dirB := t.TempDir(), t.TempDir()
	run("a", dirA)
	run("b", dirB)
	run("a", dirB)
	require.NotContains(t, notes("a"), "swapped", "a replacement box may be a copy of another shop's")
	run("b", dirA)
	require.Contains(t, notes("a"), "swapped with that of b")
	require.Contains(t, notes("b"), "swapped with that of a")
	require.Contains(t, h.reasons(), "swapped")
	run("a", dirA)
	run("b", dirB)
	require.NotContains(t, notes("a")+notes("b")+h.reasons(), "swapped")
}

// TestBackupHasKeyAndSites starts headquarters from a copy of its database alone.
func TestBackupHasKeyAndSites(t *testing.T) {
	t.Parallel()
	h, restored := collect(t, t.TempDir(), ownHub, headquarters.Options{}), t.TempDir()
	token := h.invite("shop", h.hub)
	require.NoError(t, h.db.Backup(t.Context(), node.DatabasePath(restored)))
	h.stop()
	h = collect(t, restored, ownHub, headquarters.Options{})
	s := open(t, "shop", broker.NATS{URL: "wss://" + h.hub}, node.Options{Dir: t.TempDir(), Join: token}) // at a new address
	s.sell(1)
	h.waitFor(1)
}

// TestHubWithoutTLS makes tokens without a pin, because sites see the proxy's certificate.
func TestHubWithoutTLS(t *testing.T) {
	t.Parallel()
	h := collect(t, t.TempDir(), broker.NATS{Listen: "ws://127.0.0.1:0"}, headquarters.Options{})
	token, err := headquarters.Add(t.Context(), h.db, headquarters.Invitation{Site: "shop", URL: "wss://hq.example/hub/"})
	require.NoError(t, err)
	require.Empty(t, token.Pin)
	open(t, "shop", broker.NATS{URL: "ws://" + h.hub}, node.Options{Dir: t.TempDir(), Join: token.Reveal()}).sell(1)
	h.waitFor(1)
}

// TestNodeRunsTheHub uses only node.Options at both ends. A consumer that starts "now" gets the
// events that were waiting at the site.
func TestNodeRunsTheHub(t *testing.T) {
	t.Parallel()
	hq, err := node.Open(t.Context(), node.Options{Dir: t.TempDir(), Hub: "127.0.0.1:0", NoBroker: true, Logger: logger(t)})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, hq.Close()) })
	got := make(chan string, 1)
	require.NoError(t, hq.Handle(consumer.Options{Name: "reports", Start: consumer.Now, Routes: []consumer.Route{
		consumer.Apply("Sold", func(_ context.Context, _ *store.Tx, e consumer.Event[map[string]any]) error {
			got <- e.AggregateID
			return nil
		})}}))
	token, err := headquarters.Add(t.Context(), hq.Store(), headquarters.Invitation{Site: "shop", URL: "wss://" + hq.HubAddress()})
	require.NoError(t, err)
	join(t, "", token.Reveal(), t.TempDir()).sell(1)
	background(t, hq.Run)
	require.Equal(t, "shop/42", testkit.Receive(t, got))

	_, err = node.Open(t.Context(), node.Options{Dir: t.TempDir(), Hub: hq.HubAddress(), NoBroker: true})
	require.ErrorContains(t, err, "address already in use")
	for want, o := range map[string]node.Options{
		"Hub = 8443": {Hub: "8443"}, "Join: not a complete": {Join: token.Reveal()[:60]}, "token is for shop": {Join: token.Reveal(), Site: "other"},
		"Upstream.URL": {Join: token.Reveal(), Upstream: broker.NATS{URL: "nats://hq.example:4222"}}, "CollectSubjects": {CollectSubjects: []string{"up.>"}},
	} {
		o.Dir = "unused"
		err := o.Check()
		require.ErrorContains(t, err, want)
		require.NotContains(t, fmt.Sprint(err), token.Reveal()[:40])
	}
}
