// Package network holds what the kinds of target with a server share: certificates, and the
// guard that decides which addresses they may connect to.
package network

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"strconv"
	"time"

	"outlog/internal/deliver/kind"
)

// Network holds the connection settings that all kinds with a server share.
type Network struct {
	// Allow lists the private addresses and networks that a public name may resolve to.
	Allow []string
	// CA is a PEM file with the certificate authorities to trust instead of the system's.
	CA string
	// Cert and Key are PEM files with a client certificate and its private key.
	Cert, Key string
}

// Connection returns n. Through it, the settings table reaches these fields in any kind.
func (n *Network) Connection() *Network { return n }

// maxPEMBytes limits what is read of a certificate file.
const maxPEMBytes = 4 << 20

// Check returns the errors in the settings and in the files that they name.
func (n *Network) Check() error {
	_, errAllow := parseAllow(n.Allow)
	_, errTLS := n.TLSConfig()
	return errors.Join(errAllow, errTLS)
}

// WithoutTLS returns an error for a certificate setting, which has no effect on a plain connection.
func (n *Network) WithoutTLS() error {
	for _, file := range [][2]string{{"ca", n.CA}, {"cert", n.Cert}} {
		if file[1] != "" {
			return kind.Wrong(file[0], "the URL does not use TLS, so this has no effect; remove it, or change the URL")
		}
	}
	return nil
}

// Guard returns the address rules for a host. plain says that the connection has no TLS.
func (n *Network) Guard(host string, plain bool) Guard {
	allow, _ := parseAllow(n.Allow) // Check reports the errors
	return newGuard(host, plain, allow)
}

// TLSConfig reads the certificate files. Senders call it whenever they reconnect after a
// failure, so a renewed certificate needs no reload.
func (n *Network) TLSConfig() (*tls.Config, error) {
	config := &tls.Config{}
	if n.CA != "" {
		config.RootCAs = x509.NewCertPool()
		if err := AddAuthorities(config.RootCAs, n.CA); err != nil {
			return nil, err
		}
	}
	switch {
	case n.Cert == "" && n.Key == "":
		return config, nil
	case n.Key == "":
		return nil, kind.Wrong("cert", "a client certificate needs its private key; add key")
	case n.Cert == "":
		return nil, kind.Wrong("key", "a private key needs its client certificate; add cert")
	}
	cert, errCert := readPEM("cert", n.Cert)
	key, errKey := readPEM("key", n.Key)
	if err := errors.Join(errCert, errKey); err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return nil, kind.Wrong("cert", "%v", err)
	}
	config.Certificates = []tls.Certificate{pair}
	return config, nil
}

// AddAuthorities adds the certificates of a PEM file to a pool.
func AddAuthorities(pool *x509.CertPool, path string) error {
	text, err := readPEM("ca", path)
	if err == nil && !pool.AppendCertsFromPEM(text) {
		return kind.Wrong("ca", "%s contains no certificate in PEM format", path)
	}
	return err
}

func readPEM(key, path string) (text []byte, err error) {
	f, err := os.Open(path)
	if err == nil {
		defer f.Close()
		text, err = io.ReadAll(io.LimitReader(f, maxPEMBytes))
	}
	if err != nil {
		return nil, kind.Wrong(key, "%v", err)
	}
	return text, nil
}

// ConnectTimeout limits the wait for a connection, and for its TLS handshake.
const ConnectTimeout = 10 * time.Second

// HasValidPort reports whether a URL has no port, or one from 1 to 65535.
func HasValidPort(u *url.URL) bool {
	port, err := strconv.ParseUint(u.Port(), 10, 16)
	return u.Port() == "" || err == nil && port > 0
}

// PlainError removes the local port from a network error, so that equal failures have equal texts.
// It also says what "EOF" means.
func PlainError(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("the server closed the connection (%w)", err)
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Source != nil {
		return op.Err
	}
	return err
}
