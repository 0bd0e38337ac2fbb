package natsconn

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

func TestCredentialsInEachEncoding(t *testing.T) {
	user, err := nkeys.CreateUser()
	require.NoError(t, err)
	seed, err := user.Seed()
	require.NoError(t, err)
	text := "-----BEGIN NATS USER JWT-----\na.b.c\n------END NATS USER JWT------\n\n" +
		"-----BEGIN USER NKEY SEED-----\n" + string(seed) + "\n------END USER NKEY SEED------\n"

	for name, encode := range testkit.TextEncodings {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "user.creds")
			require.NoError(t, os.WriteFile(path, encode(text), 0o600))
			var options nats.Options
			require.NoError(t, Options{Creds: path}.credentialsOption()(&options))

			jwt, err := options.UserJWT()
			require.NoError(t, err)
			signature, err := options.SignatureCB([]byte("nonce"))
			require.NoError(t, err)

			require.Equal(t, "a.b.c", jwt)
			require.NoError(t, user.Verify([]byte("nonce"), signature))
		})
	}
}
