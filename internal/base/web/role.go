package web

import (
	"context"
	"net/http"
)

// caller is the sender of a request, as identified by the guard.
type caller struct {
	name       string
	readOnly   bool
	hasSession bool // identified by the login cookie
}

type callerKey struct{}

// withCaller attaches the caller to a request.
func withCaller(r *http.Request, c caller) *http.Request {
	return r.WithContext(context.WithValue(r.Context(), callerKey{}, c))
}

// MayAct reports whether a request may change something. A request that passed no guard has
// all rights: the surrounding program has admitted it.
func MayAct(r *http.Request) bool {
	c, _ := r.Context().Value(callerKey{}).(caller)
	return !c.readOnly
}

// Caller is the name that came with the token, "" if none did. The name is not verified; it
// only labels entries of the history.
func Caller(r *http.Request) string {
	if c, ok := r.Context().Value(callerKey{}).(caller); ok && c.name != "" {
		return c.name
	}
	name, _, _ := r.BasicAuth()
	return name
}

// LoggedIn reports whether a request comes from a browser with a session.
func LoggedIn(r *http.Request) bool {
	c, _ := r.Context().Value(callerKey{}).(caller)
	return c.hasSession
}
