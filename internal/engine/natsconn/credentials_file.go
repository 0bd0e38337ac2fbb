package natsconn

import (
	"github.com/nats-io/nats.go"

	"outlog/internal/base/platform"
)

// credentialsOption reads Creds for each connection. Unlike nats.UserCredentials, it accepts a byte order mark
// and UTF-16.
func (n Options) credentialsOption() nats.Option {
	readJWT := func() (string, error) {
		current, err := n.readCredentials()
		if err != nil {
			return "", err
		}
		return current.UserJWT()
	}
	sign := func(nonce []byte) ([]byte, error) {
		current, err := n.readCredentials()
		if err != nil {
			return nil, err
		}
		return current.SignatureCB(nonce)
	}
	return nats.UserJWT(readJWT, sign)
}

// readCredentials returns options whose callbacks have the file's present content.
func (n Options) readCredentials() (options nats.Options, err error) {
	setCredentials := nats.UserCredentials(n.Creds) // It expands ~ and variables, or reports the unreadable file.
	if text, err := platform.ReadPEM(n.Creds); err == nil {
		setCredentials = nats.UserCredentialBytes(text)
	}

	err = setCredentials(&options)
	return options, err
}
