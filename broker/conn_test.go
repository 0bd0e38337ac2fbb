package broker

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// TestOneSenderCannotUseAllCapacity keeps a site's requests from ending, and sends one more.
func TestOneSenderCannotUseAllCapacity(t *testing.T) {
	t.Parallel()
	s := plainServer(t)
	line := func(name string) *Line {
		l, err := NewLine(NATS{URL: s.ClientURL(), Name: name}, name, nil)
		require.NoError(t, err)
		t.Cleanup(l.Close)
		return l
	}
	ready, begun, ended := make(chan struct{}), make(chan struct{}, maxRequestsPerSender+1), make(chan error, 1)
	listener, flooding := line("hq"), line("a")
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	go func() {
		ended <- listener.Answer(ctx, []string{"up.*"}, Answers{Room: 1 << 20, Busy: []byte("busy"), Ready: func() { close(ready) },
			Answer: func(ctx context.Context, subject string, _ []byte) []byte {
				if subject == "up.a" {
					begun <- struct{}{}
					<-ctx.Done()
				}
				return []byte("done")
			}})
	}()
	testkit.Receive(t, ready)
	for range maxRequestsPerSender {
		go func() { _, _ = flooding.Ask(ctx, "up.a", nil) }()
		testkit.Receive(t, begun)
	}
	for l, want := range map[*Line]string{flooding: "busy", line("b"): "done"} {
		response, err := l.Ask(ctx, "up."+l.nats.Name, nil)
		require.NoError(t, err)
		require.Equal(t, want, string(response))
	}
	stop()
	require.NoError(t, testkit.Receive(t, ended))
}

// TestRejectedCredentialsAreExplained tells expired credentials from revoked ones.
func TestRejectedCredentialsAreExplained(t *testing.T) {
	account, err := nkeys.CreateAccount()
	require.NoError(t, err)
	user, err := nkeys.CreateUser()
	require.NoError(t, err)
	id, _ := user.PublicKey()
	seed, _ := user.Seed()
	for want, end := range map[string]time.Time{"expired at 2020-01-01T00:00:00Z": time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC), "were revoked": time.Now().AddDate(1, 0, 0)} {
		claims := jwt.NewUserClaims(id)
		claims.Expires = end.Unix()
		token, err := claims.Encode(account)
		require.NoError(t, err)
		text, err := jwt.FormatUserConfig(token, seed)
		require.NoError(t, err)
		path := filepath.Join(t.TempDir(), "shop.creds")
		require.NoError(t, os.WriteFile(path, text, 0o600))
		l, err := NewLine(NATS{URL: "tls://hub:4222", Creds: path}, "test", nil)
		require.NoError(t, err)
		require.Equal(t, end.Unix(), l.Expires().Unix())
		require.ErrorContains(t, l.explainConnectError(nats.ErrAuthorization, true, 0), want)
	}
}

// TestConnectAfterItsContextHasEnded: the callback that ends the attempt may run after it has failed.
func TestConnectAfterItsContextHasEnded(t *testing.T) {
	l, err := NewLine(NATS{URL: "nats://127.0.0.1:4222"}, "test", nil)
	require.NoError(t, err)
	defer l.Close()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for range 1000 {
		_, _, err := l.openSession(ctx, "nats://[") // fails at once, without a connection
		require.ErrorIs(t, err, context.Canceled)
	}
}
