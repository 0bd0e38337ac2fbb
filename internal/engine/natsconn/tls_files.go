package natsconn

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"

	"github.com/nats-io/nats.go"

	"outlog/internal/base/platform"
)

// tlsFilesOption reads CA, Cert and Key for each connection. Unlike nats.RootCAs and nats.ClientCert,
// it accepts a byte order mark.
func (n Options) tlsFilesOption() nats.Option {
	var readKeyPair nats.TLSCertHandler
	if n.Cert != "" {
		readKeyPair = n.readKeyPair
	}
	var readAuthorities nats.RootCAsHandler
	if n.CA != "" {
		readAuthorities = n.readAuthorities
	}
	return nats.ClientTLSConfig(readKeyPair, readAuthorities)
}

func (n Options) readKeyPair() (tls.Certificate, error) {
	pair, err := platform.ReadKeyPair(n.Cert, n.Key)
	if err != nil {
		return pair, fmt.Errorf("read the client certificate: %w", err)
	}
	return pair, nil
}

func (n Options) readAuthorities() (*x509.CertPool, error) {
	text, err := platform.ReadPEM(n.CA)
	if err != nil {
		return nil, fmt.Errorf("read the certificate authorities: %w", err)
	}

	authorities := x509.NewCertPool()
	if !authorities.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("%s contains no certificate in PEM format", n.CA)
	}
	return authorities, nil
}
