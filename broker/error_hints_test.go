package broker

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

func TestServerWithoutJetStreamIsNamed(t *testing.T) {
	s := plainServer(t)
	o := fastOptions(t)
	o.NATS = NATS{URL: s.ClientURL()}
	b, _ := run(t, o)
	require.NoError(t, b.WaitUp(deadline(t)))
	_, err := b.Tail(deadline(t))
	require.ErrorContains(t, err, "nats-server -js")
}

func TestUnknownAuthorityNamesTheSetting(t *testing.T) {
	cert, key := selfSigned(t)
	hub, _ := startListeningBroker(t, NATS{Listen: "127.0.0.1:0", Token: testToken, Cert: cert, Key: key})
	o := fastOptions(t)
	o.NATS = NATS{URL: "tls://" + hub.Listening()}
	b, _ := run(t, o)
	require.Eventually(t, func() bool { return strings.Contains(b.State().Reason, "--nats-ca") }, testkit.Limit, time.Millisecond)

}
