package platform

import (
	"bytes"
	"crypto/tls"
	"io"
	"os"
)

// maxPEMBytes limits how much of a certificate file is read.
const maxPEMBytes = 4 << 20

// ReadPEM reads a file with certificates or keys, as TextReader does. It also removes byte order marks inside the
// file, because package pem skips a block that follows one. A bundle that was concatenated from several files has
// one before each block.
func ReadPEM(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	text, err := io.ReadAll(io.LimitReader(TextReader(file), maxPEMBytes))
	if err != nil {
		return nil, err
	}
	return bytes.ReplaceAll(text, []byte("\uFEFF"), nil), nil
}

// ReadKeyPair is tls.LoadX509KeyPair for the files that ReadPEM accepts.
func ReadKeyPair(certPath, keyPath string) (tls.Certificate, error) {
	cert, err := ReadPEM(certPath)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := ReadPEM(keyPath)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(cert, key)
}
