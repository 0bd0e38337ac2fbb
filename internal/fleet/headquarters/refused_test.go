package headquarters_test

import (
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"outlog/internal/fleet/headquarters"
	"outlog/node"
)

// TestRefusedSubscription checks that a missing permission is one outage, which lasts until
// the permission is given.
func TestRefusedSubscription(t *testing.T) {
	t.Parallel() // it mostly waits
	allow := func(subject string) []*server.User {
		return []*server.User{{Username: "hq", Password: "secret", Permissions: &server.Permissions{Subscribe: &server.SubjectPermission{Allow: []string{subject}}}}}
	}
	hub := newHub(t, server.Options{Users: allow("other")})
	n := hub.nats()
	n.URL = strings.Replace(n.URL, "//", "//hq:secret@", 1)
	h := startCollector(t, t.TempDir(), n, headquarters.Options{})
	var first *headquarters.Outage
	eventually(t, "the outage begins", func() bool { first = h.hq.Outage(); return first != nil })
	require.ErrorContains(t, first.Err, "a permission is missing")
	eventually(t, "headquarters tries again", func() bool {
		v, err := hub.server.Varz(nil)
		return err == nil && v.TotalConnections >= 6
	})
	require.Equal(t, first.Since, h.hq.Outage().Since)

	hub.stop()
	hub.options.Users = allow("up.*")
	hub.start()
	eventually(t, "the outage ends", func() bool { return h.hq.Outage() == nil })
}

// TestAnotherProgramResponds: a stream whose subjects include the site's acknowledges each
// question. The site reports that, and does not take it for an answer of headquarters.
func TestAnotherProgramResponds(t *testing.T) {
	t.Parallel()
	hub := newHub(t, server.Options{JetStream: true, StoreDir: t.TempDir()})
	h := startCollector(t, t.TempDir(), hub.nats(), headquarters.Options{})
	s := openShop(t, "shop", hub.nats(), node.Options{Dir: t.TempDir()})
	s.sell(3)
	h.waitFor(3)
	h.stop()

	conn, err := nats.Connect(hub.nats().URL)
	require.NoError(t, err)
	defer conn.Close()
	js, err := jetstream.New(conn)
	require.NoError(t, err)
	_, err = js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "AUDIT", Subjects: []string{"up.>"}, Storage: jetstream.MemoryStorage, MaxMsgs: 100})
	require.NoError(t, err)
	s.sell(3)
	eventually(t, "the site says who answers", func() bool { return strings.Contains(s.node.Status().Upstream.LastError, "AUDIT") })

	require.NoError(t, js.DeleteStream(t.Context(), "AUDIT"))
	h = startCollector(t, h.dir, hub.nats(), headquarters.Options{})
	requireUnion(t, h, s.events())
	require.Len(t, h.site("shop").Logs, 1, "the site has begun no other log")
}
