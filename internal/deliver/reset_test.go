package deliver

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/network"
	"outlog/internal/deliver/webhook"
	"outlog/internal/dev/testkit"
)

// lossyLink forwards one connection to a server, and reports how the client has ended it.
type lossyLink struct {
	address  string
	isDown   atomic.Bool   // whether the client's data is dropped
	dropped  chan struct{} // signals that data was dropped
	wasReset chan bool
}

func newLossyLink(t *testing.T, serverAddress string) *lossyLink {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	server, err := net.Dial("tcp", serverAddress)
	require.NoError(t, err)
	t.Cleanup(func() { _ = server.Close() })

	link := &lossyLink{address: listener.Addr().String(), dropped: make(chan struct{}, 1), wasReset: make(chan bool, 1)}
	go func() {
		client, err := listener.Accept()
		if err != nil {
			return
		}
		defer client.Close()
		go func() { _, _ = io.Copy(client, server) }()
		link.wasReset <- link.forward(client, server) != io.EOF
	}()
	return link
}

// forward returns the error that ends the client's data.
func (l *lossyLink) forward(client, server net.Conn) error {
	buffer := make([]byte, 64<<10)
	for {
		n, err := client.Read(buffer)
		if err != nil {
			return err
		}
		if !l.isDown.Load() {
			_, _ = server.Write(buffer[:n])
			continue
		}
		select {
		case l.dropped <- struct{}{}:
		default:
		}
	}
}

// giveUpRequest takes the link down, sends a request into it, and gives that request up.
func (l *lossyLink) giveUpRequest(t *testing.T, c *client) {
	l.isDown.Store(true)
	ctx, giveUp := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() { result <- c.sendUnlogged(ctx, event).Err() }()

	testkit.Receive(t, l.dropped)
	giveUp()
	require.Error(t, testkit.Receive(t, result))
}

// webhookBehindLink starts a receiver for the protocol http, https or h2.
func webhookBehindLink(t *testing.T, protocol string, handler http.HandlerFunc) (kind.Target, *lossyLink) {
	server := httptest.NewUnstartedServer(handler)
	t.Cleanup(server.Close)
	link := newLossyLink(t, server.Listener.Addr().String())
	if protocol == "http" {
		server.Start()
		return &webhook.Webhook{URL: "http://" + link.address}, link
	}

	server.EnableHTTP2 = protocol == "h2"
	server.StartTLS()
	ca := testkit.PEMFile(t, "CERTIFICATE", server.Certificate().Raw)
	return &webhook.Webhook{URL: "https://" + link.address, Network: network.Network{CA: ca}}, link
}

// brokerBehindLink starts a broker for the protocol mqtt, mqtts or wss.
func brokerBehindLink(t *testing.T, protocol string) (kind.Target, *lossyLink) {
	address := testkit.FreeAddress(t)
	_, port, _ := strings.Cut(address, ":")
	settings := fmt.Sprintf("listener %s 127.0.0.1\nsocket_domain ipv4\n", port)
	if protocol == "wss" {
		settings += "protocol websockets\n"
	}
	var cert, key string
	if protocol != "mqtt" {
		cert, key = testkit.SelfSigned(t, "broker")
		settings += fmt.Sprintf("certfile %s\nkeyfile %s\n", cert, key)
	}

	target := newMosquitto(t, settings).target("shop/orders")
	link := newLossyLink(t, address)
	target.URL = protocol + "://" + link.address
	target.CA = cert
	return target, link
}

// connectBehindLink returns a client that has delivered one event.
func connectBehindLink(t *testing.T, protocol string, spec Spec) (c *client, link *lossyLink) {
	switch protocol {
	case "http", "https", "h2":
		spec.To, link = webhookBehindLink(t, protocol, func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
		})
	default:
		spec.To, link = brokerBehindLink(t, protocol)
	}

	spec.Timeout = time.Hour
	c = open(t, spec)
	require.NoError(t, c.sendUnlogged(t.Context(), event).Err())
	return c, link
}

func TestAbandonedRequestResetsItsConnection(t *testing.T) {
	for _, protocol := range []string{"http", "https", "h2", "mqtt", "mqtts", "wss"} {
		t.Run(protocol, func(t *testing.T) {
			c, link := connectBehindLink(t, protocol, Spec{})

			link.giveUpRequest(t, c)

			require.True(t, testkit.Receive(t, link.wasReset))
		})
	}
}

func TestIdleConnectionIsClosedCleanly(t *testing.T) {
	for _, protocol := range []string{"http", "https", "mqtt"} {
		t.Run(protocol, func(t *testing.T) {
			c, link := connectBehindLink(t, protocol, Spec{})
			link.isDown.Store(true)

			c.sender.close()

			require.False(t, testkit.Receive(t, link.wasReset))
		})
	}
}

func TestTargetWithTenantsResetsNoConnection(t *testing.T) {
	for _, protocol := range []string{"http", "mqtt"} {
		t.Run(protocol, func(t *testing.T) {
			c, link := connectBehindLink(t, protocol, Spec{MultiTenant: true})

			link.giveUpRequest(t, c)

			require.False(t, testkit.Receive(t, link.wasReset))
		})
	}
}

func TestHTTP2IsResetAfterItsLastRequest(t *testing.T) {
	arrived, respond := make(chan struct{}, 2), make(chan struct{}, 1)
	target, link := webhookBehindLink(t, "h2", func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		arrived <- struct{}{}
		select {
		case <-respond:
		case <-r.Context().Done():
		}
	})
	c := open(t, Spec{To: target, Timeout: time.Hour})

	// A first request completes the handshake, and a second one stays in flight.
	respond <- struct{}{}
	require.NoError(t, c.sendUnlogged(t.Context(), event).Err())
	testkit.Receive(t, arrived)
	slowResult := make(chan error, 1)
	go func() { slowResult <- c.sendUnlogged(t.Context(), event).Err() }()
	testkit.Receive(t, arrived)

	link.giveUpRequest(t, c)
	respond <- struct{}{}

	require.NoError(t, testkit.Receive(t, slowResult))
	require.True(t, testkit.Receive(t, link.wasReset))
}
