package natsconn

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
	"github.com/stretchr/testify/require"
)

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
		connector := Connector{Options: Options{URL: "tls://hub:4222", Creds: path}}
		require.ErrorContains(t, connector.explainConnectError(nats.ErrAuthorization, true, 0), want)
	}
}
