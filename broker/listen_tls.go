package broker

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"outlog/internal/base/platform"
)

// listenerTLS reads a listener's TLS files for each handshake, so that a renewal needs no restart. While
// the key pair or the CA file is invalid, it keeps using the last valid one.
type listenerTLS struct {
	certFile, keyFile, caFile string

	mu           sync.Mutex
	pair         *tls.Certificate
	authorities  *x509.CertPool
	invalidSince time.Time  // zero while the files are valid
	clients      []net.Conn // Some may be closed.
}

// config returns the configuration for a handshake. It fails only if the files have never been valid.
func (l *listenerTLS) config(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if hello != nil {
		l.clients = append(slices.DeleteFunc(l.clients, isClosed), hello.Conn)
	}

	err := l.reload()
	if !l.hasLoaded() {
		return nil, err
	}

	config := &tls.Config{
		MinVersion:             tls.VersionTLS12,
		Certificates:           []tls.Certificate{*l.pair},
		GetConfigForClient:     l.config,
		SessionTicketsDisabled: true, // A resumed session would outlast the files that it was verified with.
	}
	if l.caFile != "" {
		config.ClientAuth = tls.RequireAndVerifyClientCert
		config.ClientCAs = l.authorities
	}
	return config, nil
}

// closeClients ends the clients' connections. The server's shutdown would wait for each write to a slow one.
func (l *listenerTLS) closeClients() {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, conn := range l.clients {
		_ = conn.Close() // It may be closed already.
	}
	l.clients = nil
}

// isClosed reports whether a connection is closed, or is no socket.
func isClosed(conn net.Conn) bool {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return true
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return true
	}
	return raw.Control(func(uintptr) {}) != nil // Unlike a write, this does not wait for a blocked one.
}

// check returns why, and since when, the listener uses earlier files than the current ones.
func (l *listenerTLS) check() (since time.Time, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.hasLoaded() {
		return time.Time{}, nil // There is no listener with TLS, or its start reports the error.
	}

	err = l.reload()
	return l.invalidSince, err
}

func (l *listenerTLS) hasLoaded() bool {
	return l.pair != nil && (l.caFile == "" || l.authorities != nil)
}

func (l *listenerTLS) reload() error {
	err := cmp.Or(l.reloadPair(), l.reloadAuthorities())
	if err == nil {
		l.invalidSince = time.Time{}
	} else if l.invalidSince.IsZero() {
		l.invalidSince = time.Now()
	}
	return err
}

func (l *listenerTLS) reloadPair() error {
	cert, certErr := l.readPEM(l.certFile)
	key, keyErr := l.readPEM(l.keyFile)
	if err := cmp.Or(certErr, keyErr); err != nil {
		return err
	}

	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return fmt.Errorf("%s and %s: %w", l.certFile, l.keyFile, err)
	}
	if l.pair != nil && isValidNow(l.pair) && !isValidNow(&pair) {
		return fmt.Errorf("the certificate in %s has expired, or is not valid yet", l.certFile)
	}
	l.pair = &pair
	return nil
}

func isValidNow(pair *tls.Certificate) bool {
	leaf, err := x509.ParseCertificate(pair.Certificate[0]) // A program's GODEBUG may leave pair.Leaf nil.
	if err != nil {
		return false
	}
	now := time.Now()
	return !now.Before(leaf.NotBefore) && !now.After(leaf.NotAfter)
}

func (l *listenerTLS) reloadAuthorities() error {
	if l.caFile == "" {
		return nil
	}
	text, err := l.readPEM(l.caFile)
	if err != nil {
		return err
	}

	authorities := x509.NewCertPool()
	if !authorities.AppendCertsFromPEM(text) {
		return fmt.Errorf("%s contains no certificate in PEM format", l.caFile)
	}
	l.authorities = authorities
	return nil
}

// readPEM reads a file, and rejects a renewed one that ends within a block. Package tls would use the
// part of a chain or bundle that is written so far.
func (l *listenerTLS) readPEM(path string) ([]byte, error) {
	text, err := platform.ReadPEM(path)
	if err != nil {
		return nil, err
	}

	isCutOff := bytes.LastIndex(text, []byte("-----BEGIN")) > bytes.LastIndex(text, []byte("-----END"))
	if isCutOff && l.hasLoaded() {
		return nil, fmt.Errorf("%s is incomplete", path)
	}
	return text, nil
}
