package deliver

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/testkit"
)

func pemFile(t *testing.T, kind string, der []byte) string {
	path := filepath.Join(t.TempDir(), "file.pem")
	require.NoError(t, os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600))
	return path
}

// selfSigned returns the files of a certificate for 127.0.0.1 and of its key.
func selfSigned(t *testing.T, name string) (cert, key string) {
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &private.PublicKey, private)
	require.NoError(t, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)
	return pemFile(t, "CERTIFICATE", der), pemFile(t, "PRIVATE KEY", keyDER)
}

// TestClientCertificate is sent, and read again after the server has refused it.
func TestClientCertificate(t *testing.T) {
	cert, key := selfSigned(t, "expired")
	renewed, renewedKey := selfSigned(t, "renewed")
	trusted := x509.NewCertPool()
	require.NoError(t, addAuthorities(trusted, renewed))
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, r.TLS.PeerCertificates[0].Subject.CommonName)
	}))
	srv.TLS, srv.Config.ErrorLog = &tls.Config{ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: trusted}, log.New(io.Discard, "", 0)
	srv.StartTLS()
	defer srv.Close()
	c := open(t, Spec{To: &Webhook{URL: srv.URL, Network: Network{CA: pemFile(t, "CERTIFICATE", srv.Certificate().Raw), Cert: cert, Key: key}}})
	require.Error(t, c.send(t.Context(), event).Err())

	require.NoError(t, os.Rename(renewed, cert))
	r := c.send(t.Context(), event)
	require.Equal(t, Outage, r.Verdict, "the key does not fit yet")
	require.NoError(t, os.Rename(renewedKey, key))
	r = c.send(t.Context(), event)
	require.Equal(t, []any{Delivered, "renewed"}, []any{r.Verdict, r.Answer}, r.Status)
}

func TestConnectionSettingsAreChecked(t *testing.T) {
	cert, key := selfSigned(t, "a")
	_, otherKey := selfSigned(t, "b")
	for want, w := range map[string]Webhook{
		"ca: open ":                   {Network: Network{CA: "missing.pem"}},
		"contains no certificate":     {Network: Network{CA: key}},
		"cert: a client":              {Network: Network{Cert: cert}},
		"key: a private":              {Network: Network{Key: key}},
		"does not match":              {Network: Network{Cert: cert, Key: otherKey}},
		"ca: the URL does not use":    {URL: "http://localhost/", Network: Network{CA: cert}},
		"proxy: not a proxy":          {Proxy: "proxy.corp:3128"},
		"proxy: a proxy URL ends":     {Proxy: "http://me:x@hunter2/y@proxy.corp:3128"},
		"proxy: plain http":           {Proxy: "http://me:hunter2@proxy.example:3128"},
		"webhook: not an http or htt": {URL: "ftp://crm.example", Proxy: "http://proxy.corp:3128"},
	} {
		if w.URL == "" {
			w.URL = "https://crm.example"
		}
		require.ErrorContains(t, w.Check(), want)
		require.NotContains(t, w.Check().Error(), "hunter2")
	}
}

// TestProxy: the request goes through the configured proxy, which alone resolves the receiver's name.
func TestProxy(t *testing.T) {
	seen := make(chan string, 1)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		seen <- r.Method + " " + r.RequestURI + " " + r.Header.Get("Proxy-Authorization")
		if r.Method == http.MethodConnect {
			w.WriteHeader(http.StatusForbidden)
		}
	}))
	defer proxy.Close()
	through := func(address string) Result {
		return open(t, Spec{To: &Webhook{URL: address, Proxy: strings.Replace(proxy.URL, "//", "//me:pw@", 1)}}).send(t.Context(), event)
	}
	require.Equal(t, Delivered, through("http://localhost:1/hook").Verdict)
	require.Equal(t, "POST http://localhost:1/hook Basic bWU6cHc=", testkit.Receive(t, seen))
	require.Equal(t, Outage, through("https://localhost:1/hook").Verdict)
	require.Equal(t, "CONNECT localhost:1 Basic bWU6cHc=", testkit.Receive(t, seen))
}
