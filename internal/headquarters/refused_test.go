package headquarters_test

import (
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/stretchr/testify/require"

	"outlog/internal/headquarters"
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
	h := collect(t, t.TempDir(), n, headquarters.Options{})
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
