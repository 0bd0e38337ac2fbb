package web

import (
	"crypto/sha256"
	"crypto/subtle"
	"log/slog"
	"net/http"
	"strings"

	"outlog/internal/base/platform"
)

// Access holds the credentials that a server accepts.
type Access struct {
	// Addr is the address that the server listens on, which CheckListen has checked.
	Addr string
	// Token is required for every request except GET /healthz. Empty: none is needed.
	Token string
	// ReadToken is accepted instead, for requests that change nothing. Empty: none.
	ReadToken string
	// PublicHost is the name by which a proxy on this machine is reached. Empty: none.
	PublicHost string
	// Scoped returns the token of the route that a request is for, or "" if the route has
	// none. That token allows nothing else. The route then requires it or Token, even if
	// Token is empty. nil: no route has a token.
	Scoped func(*http.Request) string
	// Dir is the directory in which logins are kept. Empty: a restart ends all logins.
	Dir string
	// Log receives failed logins and warnings about short tokens. nil: they are not logged.
	Log *slog.Logger
}

// credentialsOf returns the name and token in a request's Authorization header.
func credentialsOf(r *http.Request) (name, token string, ok bool) {
	if name, token, ok = r.BasicAuth(); !ok {
		var scheme string
		scheme, token, _ = strings.Cut(r.Header.Get("Authorization"), " ")
		ok = strings.EqualFold(scheme, "Bearer")
	}
	return name, strings.TrimSpace(token), ok
}

// authenticate compares a token with the full and the read-only token.
func (a Access) authenticate(name, token string) (caller, bool) {
	switch {
	case sameToken(token, a.Token):
		return caller{name: name}, true
	case sameToken(token, a.ReadToken):
		return caller{name: name, readOnly: true}, true
	}
	return caller{}, false
}

// sameToken reports whether a token is set and was sent. It compares digests, because
// comparing the strings would take a time that depends on the token's length.
func sameToken(sent, configured string) bool {
	sentHash, configuredHash := sha256.Sum256([]byte(sent)), sha256.Sum256([]byte(configured))
	return subtle.ConstantTimeCompare(sentHash[:], configuredHash[:]) == 1 && configured != ""
}

// minTokenLength is the length below which a token gets a warning.
const minTokenLength = 16

// WarnIfShort logs a warning if a token is set and could be guessed. setting names the token.
func WarnIfShort(log *slog.Logger, setting, token string) {
	if token != "" && len(token) < minTokenLength {
		log.Warn("token is short and could be guessed", "setting", setting, "advice", "use at least 16 characters; "+platform.ByShell("`openssl rand -hex 24`", "`New-Guid` in PowerShell")+" makes a good token")
	}
}
