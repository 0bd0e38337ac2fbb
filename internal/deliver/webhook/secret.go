package webhook

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"strconv"
	"strings"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/deliver/mask"
)

// Sizes of a signing key in bytes, as the Standard Webhooks specification sets them.
const (
	minKeyBytes = 24
	maxKeyBytes = 64
	newKeyBytes = 32
)

// Secret is the key that signs the webhooks of a target. The receiver has the same key.
type Secret struct{ key []byte }

// SecretAdvice says how to make a signing secret.
var SecretAdvice = platform.ByShell(
	"`echo whsec_$(openssl rand -base64 32)`",
	"`'whsec_' + [Convert]::ToBase64String((New-Guid).ToByteArray() + (New-Guid).ToByteArray())` in PowerShell",
) + " makes one"

// errInvalidSecret deliberately does not quote the secret.
var errInvalidSecret = errors.New(
	"not a signing secret, which is whsec_ and the base64 of 24 to 64 random bytes; " + SecretAdvice)

// ParseSecret reads a secret, with or without its prefix, as the receivers' libraries do.
func ParseSecret(text string) (Secret, error) {
	key, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(strings.TrimSpace(text), mask.SigningPrefix))
	if err != nil {
		return Secret{}, errInvalidSecret
	}
	if len(key) < minKeyBytes || len(key) > maxKeyBytes {
		return Secret{}, errInvalidSecret
	}
	return Secret{key}, nil
}

// NewSecret returns a random secret.
func NewSecret() Secret {
	key := make([]byte, newKeyBytes)
	_, _ = rand.Read(key) // It never fails.
	return Secret{key}
}

// Reveal returns the secret in the form that receivers are configured with: whsec_ and base64.
func (s Secret) Reveal() string { return mask.SigningPrefix + base64.StdEncoding.EncodeToString(s.key) }

// String keeps the secret out of messages.
func (s Secret) String() string { return "(secret)" }

// sign returns the value of the header webhook-signature: one signature for each
// secret, so that receivers can change theirs at any time during a rotation.
func sign(secrets []Secret, id string, at time.Time, body []byte) string {
	signatures := make([]string, len(secrets))
	for i, s := range secrets {
		h := hmac.New(sha256.New, s.key)
		h.Write([]byte(id + "." + strconv.FormatInt(at.Unix(), 10) + "."))
		h.Write(body)
		signatures[i] = "v1," + base64.StdEncoding.EncodeToString(h.Sum(nil))
	}
	return strings.Join(signatures, " ")
}
