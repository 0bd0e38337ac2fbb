package node_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/internal/dev/testkit"
	"outlog/node"
)

// minimalPermissions are the permissions that docs/fleet/nats.md lists for one log.
func minimalPermissions(name, subject string) *server.Permissions {
	stream := "OUTLOG_" + name
	return &server.Permissions{
		Publish: &server.SubjectPermission{Allow: []string{
			subject + ".>", "$JS.API.STREAM.*." + stream, "$JS.API.STREAM.MSG.GET." + stream,
			"$JS.API.CONSUMER.*." + stream + ".>", "$JS.API.CONSUMER.MSG.NEXT." + stream + ".>", "$JS.ACK." + stream + ".>",
		}},
		Subscribe: &server.SubjectPermission{Allow: []string{"_INBOX_" + name + ".>"}},
	}
}

// restrict gives the servers' only user other permissions, while they run.
func (c *natsServers) restrict(p *server.Permissions) {
	for i, o := range c.options {
		o.Users = []*server.User{{Username: "shop", Password: "secret", Permissions: p}}
		require.NoError(c.t, c.running[i].ReloadOptions(o.Clone()))
	}
}

// TestMissingPermission: the relay says which permission the server lacks, and goes on
// when it is given, without a restart.
func TestMissingPermission(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		take func(p *server.Permissions)
		says string
	}{
		"to publish":          {func(p *server.Permissions) { p.Publish.Deny = []string{"shop.>"} }, `Publish to "shop.order.Placed"`},
		"to look at a stream": {func(p *server.Permissions) { p.Publish.Deny = []string{"$JS.API.STREAM.INFO.>"} }, `Publish to "$JS.API.STREAM.INFO.OUTLOG_shop"`},
		"to get answers":      {func(p *server.Permissions) { p.Subscribe.Deny = []string{"_INBOX_shop.>"} }, `Subscription to "_INBOX_shop.`},
	} {
		t.Run(name, func(t *testing.T) {
			c := startServers(t, 1)
			p := minimalPermissions("shop", "shop")
			tc.take(p)
			c.restrict(p)
			o := node.Options{NATS: broker.NATS{URL: "nats://shop:secret@" + c.url()[len("nats://"):], Subject: "shop", Name: "shop"}}
			o.Relay.BackoffMax = 100 * time.Millisecond
			n, _ := start(t, o, recorder("a", "Placed"))
			last := appendMany(t, n, 10)
			require.Eventually(t, func() bool { return n.Status().Relay.LastError != "" }, testkit.Limit, time.Millisecond)
			require.Contains(t, n.Status().Relay.LastError, tc.says)
			c.restrict(minimalPermissions("shop", "shop"))
			requireAllOnce(t, n, "a", last)
		})
	}
}

// TestStreamThatCannotBeMarked: without the permission to update its stream the node works, and
// says that it cannot tell a copy of its database.
func TestStreamThatCannotBeMarked(t *testing.T) {
	t.Parallel()
	c := startServers(t, 1)
	p := minimalPermissions("shop", "shop")
	p.Publish.Deny = []string{"$JS.API.STREAM.UPDATE.>"}
	c.restrict(p)
	o := node.Options{NATS: broker.NATS{URL: "nats://shop:secret@" + c.url()[len("nats://"):], Subject: "shop", Name: "shop"}}
	n, _ := start(t, o, recorder("a", "Placed"))
	requireAllOnce(t, n, "a", appendMany(t, n, 10))
	require.Contains(t, n.Status().Relay.Risk, "a copy of this database could take it over")
	require.Empty(t, n.NotReady(t.Context()))
}
