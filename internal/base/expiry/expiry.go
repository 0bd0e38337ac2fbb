// Package expiry reads when certificates and NATS credentials expire.
package expiry

import (
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"regexp"
	"slices"
	"time"

	"outlog/internal/base/platform"
)

// Validity is the lifetime of a file with certificates or credentials. It is zero if the file never expires,
// or cannot be read; the connection that needs the file reports that.
type Validity struct {
	IssuedAt, ExpiresAt time.Time

	path          string
	isCredentials bool
}

// IsRenewalOverdue reports whether a certificate or credential expires within a week, or within a
// tenth of its lifetime if that is shorter.
func IsRenewalOverdue(issuedAt, expiresAt, now time.Time) bool {
	const week = 7 * 24 * time.Hour
	return Validity{IssuedAt: issuedAt, ExpiresAt: expiresAt}.EndsWithin(week, now)
}

// EndsWithin reports whether the file expires within period, and is in the last tenth of its lifetime. A
// short-lived file that is renewed in time never gets that far.
func (v Validity) EndsWithin(period time.Duration, now time.Time) bool {
	lifetime := max(v.ExpiresAt.Sub(v.IssuedAt), 0)
	return !v.ExpiresAt.IsZero() && v.ExpiresAt.Sub(now) < min(period, lifetime/10)
}

// Describe says when the file expires, or has expired.
func (v Validity) Describe(now time.Time) string {
	subject, verb := "certificate", "expires"
	if v.isCredentials {
		subject, verb = "credentials", "expire"
	}
	if v.ExpiresAt.Before(now) {
		verb = "expired"
	}
	return fmt.Sprintf("the %s in %s %s at %s", subject, v.path, verb, v.ExpiresAt.UTC().Format(time.RFC3339))
}

// ChainValidity returns the validity of a PEM file with a certificate and its chain, which is useless once
// the first of them has expired.
func ChainValidity(path string) Validity { return limitingCertificate(path, slices.MinFunc) }

// AuthoritiesValidity returns the validity of a PEM file with certificate authorities, which is useless once
// the last of them has expired.
func AuthoritiesValidity(path string) Validity { return limitingCertificate(path, slices.MaxFunc) }

func limitingCertificate(path string, pick func([]Validity, func(a, b Validity) int) Validity) Validity {
	var all []Validity
	for block, rest := pem.Decode(readIfPossible(path)); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil {
			all = append(all, Validity{IssuedAt: cert.NotBefore, ExpiresAt: cert.NotAfter, path: path})
		}
	}
	if len(all) == 0 {
		return Validity{}
	}
	return pick(all, func(a, b Validity) int { return a.ExpiresAt.Compare(b.ExpiresAt) })
}

// jwtPattern matches a line with a JSON Web Token, and captures its claims.
var jwtPattern = regexp.MustCompile(`(?m)^eyJ[\w-]+\.([\w-]+)\.`)

// CredentialsValidity returns the validity of a NATS credentials file.
func CredentialsValidity(path string) Validity {
	match := jwtPattern.FindSubmatch(readIfPossible(path))
	if match == nil {
		return Validity{}
	}

	var claims struct {
		IssuedAt  int64 `json:"iat"`
		NotBefore int64 `json:"nbf"`
		ExpiresAt int64 `json:"exp"`
	}
	text, _ := base64.RawURLEncoding.DecodeString(string(match[1])) // After an error, the JSON is invalid.
	if err := json.Unmarshal(text, &claims); err != nil || claims.ExpiresAt == 0 {
		return Validity{}
	}

	return Validity{
		IssuedAt:      time.Unix(max(claims.IssuedAt, claims.NotBefore), 0).UTC(),
		ExpiresAt:     time.Unix(claims.ExpiresAt, 0).UTC(),
		path:          path,
		isCredentials: true,
	}
}

// readIfPossible returns the text of a file with certificates or credentials, or nil.
func readIfPossible(path string) []byte {
	if path == "" {
		return nil
	}
	text, _ := platform.ReadPEM(path)
	return text
}
