package natsconn

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestServerListForgetsOnlyAnnouncedServers(t *testing.T) {
	const configured = "tls://user:password@a.invalid:4222"
	l := NewServerList(configured)
	l.AddAnnounced(configured, []string{"tls://b.invalid:4222", "tls://c.invalid:4222"})

	l.passOver(l.inOrder()[:2])

	require.Equal(t, []string{"tls://user:password@c.invalid:4222", configured}, l.inOrder())
}
