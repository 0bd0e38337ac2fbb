package headquarters_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"
	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/internal/fleet/headquarters"
	"outlog/node"
)

// writeCertificates makes the files that hub.conf names.
func writeCertificates(t *testing.T, dir string, more ...net.IP) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "hub"}, NotAfter: time.Now().Add(24 * time.Hour),
		IPAddresses: append(more, net.IPv4(127, 0, 0, 1)), IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	require.NoError(t, err)
	private, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	for name, text := range map[string][]byte{"hub.pem": certificate, "ca.pem": certificate, "hub-key.pem": pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), text, 0o600))
	}
}

// writeAccounts does what the commands in docs/fleet/connections.md do: a role for sites, and
// credentials.
func writeAccounts(t *testing.T, dir string, sites ...string) {
	pair := func(make func() (nkeys.KeyPair, error)) (nkeys.KeyPair, string) {
		k, err := make()
		require.NoError(t, err)
		public, err := k.PublicKey()
		require.NoError(t, err)
		return k, public
	}
	operator, operatorID := pair(nkeys.CreateOperator)
	account, accountID := pair(nkeys.CreateAccount)
	role, roleID := pair(nkeys.CreateAccount)
	scope := jwt.NewUserScope()
	scope.Key, scope.Role = roleID, "site"
	scope.Template.Pub.Allow.Add("up.{{name()}}")
	scope.Template.Sub.Allow.Add("_INBOX_{{name()}}.>")
	ac := jwt.NewAccountClaims(accountID)
	ac.Name = "fleet"
	ac.SigningKeys.AddScopedSigner(scope)
	accountToken, err := ac.Encode(operator)
	require.NoError(t, err)
	oc := jwt.NewOperatorClaims(operatorID)
	operatorToken, err := oc.Encode(operator)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "resolver.conf"),
		fmt.Appendf(nil, "operator: %s\nresolver: MEMORY\nresolver_preload: { %s: %s }\n", operatorToken, accountID, accountToken), 0o600))
	for _, name := range append(sites, "headquarters") {
		user, userID := pair(nkeys.CreateUser)
		uc, signer := jwt.NewUserClaims(userID), role
		uc.Name, uc.IssuerAccount = name, accountID
		if name == "headquarters" {
			signer, uc.IssuerAccount = account, ""
			uc.Sub.Allow.Add("up.*")
			uc.Resp = &jwt.ResponsePermission{MaxMsgs: 1, Expires: time.Minute}
		} else {
			uc.UserPermissionLimits = jwt.UserPermissionLimits{}
		}
		token, err := uc.Encode(signer)
		require.NoError(t, err)
		seed, err := user.Seed()
		require.NoError(t, err)
		creds, err := jwt.FormatUserConfig(token, seed)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, name+".creds"), creds, 0o600))
	}
}

// hubFiles are those of examples/fleet, with certificates and credentials.
type hubFiles struct {
	t   *testing.T
	dir string
}

func readFiles(t *testing.T, sites ...string) hubFiles {
	dir := t.TempDir()
	writeCertificates(t, dir)
	writeAccounts(t, dir, sites...)
	return hubFiles{t, dir}
}

// options is what a server's file says.
func (f hubFiles) options(name string) server.Options {
	text, err := os.ReadFile(filepath.Join("../../../examples/fleet", name))
	require.NoError(f.t, err)
	for _, file := range []string{"hub.pem", "hub-key.pem", "ca.pem", "shop-042.creds"} { // paths start where the server was started
		text = []byte(strings.ReplaceAll(string(text), `"`+file+`"`, `"`+filepath.Join(f.dir, file)+`"`))
	}
	path := filepath.Join(f.dir, name)
	require.NoError(f.t, os.WriteFile(path, text, 0o600))
	o, err := server.ProcessConfigFile(path)
	require.NoError(f.t, err)
	return *o
}

// at is how the owner of credentials reaches a server.
func (f hubFiles) at(h *hub, creds string) broker.NATS {
	return broker.NATS{URL: strings.Replace(h.nats().URL, "nats:", "tls:", 1), CA: filepath.Join(f.dir, "ca.pem"), Creds: filepath.Join(f.dir, creds+".creds")}
}

// TestHubFiles runs the files of examples/fleet, on loopback: three servers, and a shop's
// own. A shop's credentials read and write nothing of another shop.
func TestHubFiles(t *testing.T) {
	f := readFiles(t, "shop-041", "shop-042")
	var hubs []*hub
	var routes, leaves []*url.URL
	for i := range 3 {
		o := f.options("hub.conf")
		require.Equal(t, 4222, o.Port)
		o.ServerName = fmt.Sprint("hub-", i)
		o.Cluster.Host, o.Cluster.Port, o.Routes = "127.0.0.1", server.RANDOM_PORT, routes
		o.LeafNode.Host, o.LeafNode.Port = "127.0.0.1", server.RANDOM_PORT
		o.Websocket.Host, o.Websocket.Port = "127.0.0.1", server.RANDOM_PORT
		h := newHub(t, o)
		hubs = append(hubs, h)
		routes = append(routes, &url.URL{Scheme: "nats", Host: h.server.ClusterAddr().String()})
		leaves = append(leaves, &url.URL{Scheme: "tls", Host: fmt.Sprintf("127.0.0.1:%d", h.leafPort())})
	}
	o := f.options("leaf.conf")
	require.Equal(t, "127.0.0.1", o.Host)
	o.LeafNode.Remotes[0].URLs = leaves[1:2]
	leaf := newHub(t, o)

	hq := startCollector(t, t.TempDir(), f.at(hubs[0], "headquarters"), headquarters.Options{})
	direct := openShop(t, "shop-041", f.at(hubs[2], "shop-041"), node.Options{Dir: t.TempDir()})
	behindLeaf := openShop(t, "shop-042", leaf.nats(), node.Options{Dir: t.TempDir()})
	thief := openShop(t, "shop-042", f.at(hubs[1], "shop-041"), node.Options{Dir: t.TempDir()})
	direct.sell(3)
	behindLeaf.sell(3)
	thief.sell(3)
	requireUnion(t, hq, direct.events(), behindLeaf.events())
	eventually(t, "the missing permission is named", func() bool {
		return strings.Contains(strings.ToLower(thief.node.Status().Upstream.LastError), "permissions violation")
	})
	requireUnion(t, hq, direct.events(), behindLeaf.events())

	as := f.at(hubs[0], "shop-041")
	conn, err := nats.Connect(as.URL, nats.RootCAs(as.CA), nats.UserCredentials(as.Creds), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	require.NoError(t, err)
	defer conn.Close()
	refused := func(err error, what, subject string) {
		require.NoError(t, errors.Join(err, conn.Flush()))
		require.ErrorContains(t, conn.LastError(), fmt.Sprintf("Violation for %s to %q", what, subject))
	}
	for _, subject := range []string{"up.shop-042", "up.*", "_INBOX_shop-042.>", "outlog.>", ">"} {
		_, err := conn.SubscribeSync(subject)
		refused(err, "Subscription", subject)
	}
	for _, subject := range []string{"up.shop-042", "_INBOX_shop-042.answer"} {
		refused(conn.Publish(subject, nil), "Publish", subject)
	}
}
