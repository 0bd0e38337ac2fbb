package services

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"
	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/internal/dev/testkit"
)

const (
	day  = 24 * time.Hour
	year = 365 * day
)

// generated returns a new key, certificate or token. Only a mistake in the test makes that fail.
func generated[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// tlsFiles adds the paths that authority.issue writes.
func tlsFiles(t *testing.T, at broker.NATS) broker.NATS {
	dir := t.TempDir()
	at.CA = filepath.Join(dir, "ca.pem")
	at.Cert = filepath.Join(dir, "cert.pem")
	at.Key = filepath.Join(dir, "key.pem")
	return at
}

func tlsURL(address string) string {
	return "tls://" + strings.Replace(address, "127.0.0.1", "localhost", 1)
}

func serverTLS(files broker.NATS) string {
	return fmt.Sprintf("tls { cert_file: %q, key_file: %q, ca_file: %q, verify: true, timeout: 60 }", files.Cert, files.Key, files.CA)
}

type authority struct {
	t    *testing.T
	cert *x509.Certificate
	key  ed25519.PrivateKey
}

func newKey() ed25519.PrivateKey {
	_, key, err := ed25519.GenerateKey(rand.Reader)
	return generated(key, err)
}

func newAuthority(t *testing.T) authority {
	key := newKey()
	template := &x509.Certificate{Subject: pkix.Name{CommonName: "ca"}, NotAfter: time.Now().Add(year), IsCA: true, BasicConstraintsValid: true}
	der := generated(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))
	return authority{t, generated(x509.ParseCertificate(der)), key}
}

// issue replaces the owners' files. Each gets a certificate for localhost that is 90 days old.
func (a authority) issue(remaining time.Duration, owners ...broker.NATS) {
	template := &x509.Certificate{DNSNames: []string{"localhost"}, NotBefore: time.Now().Add(-90 * day), NotAfter: time.Now().Add(remaining)}
	write := func(path, kind string, der []byte) {
		require.NoError(a.t, os.Rename(testkit.PEMFile(a.t, kind, der), path))
	}

	for _, files := range owners {
		key := newKey()
		write(files.CA, "CERTIFICATE", a.cert.Raw)
		write(files.Cert, "CERTIFICATE", generated(x509.CreateCertificate(rand.Reader, template, a.cert, key.Public(), a.key)))
		write(files.Key, "PRIVATE KEY", generated(x509.MarshalPKCS8PrivateKey(key)))
	}
}

// account is a NATS account whose users log in with credentials files.
type account struct {
	t              *testing.T
	key            nkeys.KeyPair
	serverSettings string
}

func newAccount(t *testing.T, tiers jwt.JetStreamTieredLimits) account {
	operatorKey, key := generated(nkeys.CreateOperator()), generated(nkeys.CreateAccount())
	operator := jwt.NewOperatorClaims(generated(operatorKey.PublicKey()))
	system := jwt.NewAccountClaims(generated(generated(nkeys.CreateAccount()).PublicKey()))
	claims := jwt.NewAccountClaims(generated(key.PublicKey()))
	claims.Limits.JetStreamTieredLimits = tiers

	settings := fmt.Sprintf("operator: %s\nsystem_account: %s\nresolver: MEMORY\nresolver_preload: { %[2]s: %s, %s: %s }",
		generated(operator.Encode(operatorKey)),
		system.Subject, generated(system.Encode(operatorKey)),
		claims.Subject, generated(claims.Encode(operatorKey)))
	return account{t, key, settings}
}

// credentials returns the path of a new user's file.
func (a account) credentials(lifetime time.Duration) string {
	key := generated(nkeys.CreateUser())
	user := jwt.NewUserClaims(generated(key.PublicKey()))
	user.Expires = time.Now().Add(lifetime).Unix()

	path := filepath.Join(a.t.TempDir(), "user.creds")
	text := generated(jwt.FormatUserConfig(generated(user.Encode(a.key)), generated(key.Seed())))
	require.NoError(a.t, os.WriteFile(path, text, 0o600))
	return path
}
