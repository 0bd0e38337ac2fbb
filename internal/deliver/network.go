package deliver

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"os"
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

// check returns the errors in the settings and in the files that they name.
func (n *Network) check() error {
	_, errAllow := parseAllow(n.Allow)
	_, errTLS := n.tlsConfig()
	return errors.Join(errAllow, errTLS)
}

// withoutTLS returns an error for a certificate setting, which has no effect on a plain connection.
func (n *Network) withoutTLS() error {
	for _, file := range [][2]string{{"ca", n.CA}, {"cert", n.Cert}} {
		if file[1] != "" {
			return wrong(file[0], "the URL does not use TLS, so this has no effect; remove it, or change the URL")
		}
	}
	return nil
}

// guard returns the address rules for a host. plain says that the connection has no TLS.
func (n *Network) guard(host string, plain bool) guard {
	allow, _ := parseAllow(n.Allow) // check reports the errors
	return newGuard(host, plain, allow)
}

// tlsConfig reads the certificate files. Senders call it whenever they reconnect after a
// failure, so a renewed certificate needs no reload.
func (n *Network) tlsConfig() (*tls.Config, error) {
	config := &tls.Config{}
	if n.CA != "" {
		config.RootCAs = x509.NewCertPool()
		if err := addAuthorities(config.RootCAs, n.CA); err != nil {
			return nil, err
		}
	}
	switch {
	case n.Cert == "" && n.Key == "":
		return config, nil
	case n.Key == "":
		return nil, wrong("cert", "a client certificate needs its private key; add key")
	case n.Cert == "":
		return nil, wrong("key", "a private key needs its client certificate; add cert")
	}
	cert, errCert := readPEM("cert", n.Cert)
	key, errKey := readPEM("key", n.Key)
	if err := errors.Join(errCert, errKey); err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return nil, wrong("cert", "%v", err)
	}
	config.Certificates = []tls.Certificate{pair}
	return config, nil
}

func addAuthorities(pool *x509.CertPool, path string) error {
	text, err := readPEM("ca", path)
	if err == nil && !pool.AppendCertsFromPEM(text) {
		return wrong("ca", "%s contains no certificate in PEM format", path)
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
		return nil, wrong(key, "%v", err)
	}
	return text, nil
}
