package web

import (
	"cmp"
	"log/slog"
	"net"
	"net/http"
	"strings"
)

// Guard protects a server. It lets a request through to next when
//
//   - its Host header names loopback, the host of Addr or PublicHost (else 421): a page whose own domain points at
//     127.0.0.1 sends its own name. A server that listens on every interface answers
//     for any name if there is a token: no page of another origin has that;
//   - it is not a request of a page of another origin that could change
//     something (else 403);
//   - it carries a token, if one is required, as "Authorization: Bearer <token>" or as the
//     password of Basic authentication, or it is for the console and has the cookie that
//     the login form sets (else 401); GET /healthz needs none;
//   - it changes nothing, if the token is ReadToken (else 403).
func Guard(next http.Handler, a Access) http.Handler {
	a.Log = cmp.Or(a.Log, slog.New(slog.DiscardHandler))
	WarnIfShort(a.Log, "token", a.Token)
	WarnIfShort(a.Log, "read_token", a.ReadToken)
	g := &guard{Access: a, next: next, sessions: loadSessions(a), failures: failures{log: a.Log}}
	cross := http.NewCrossOriginProtection()
	listens := cmp.Or(hostName(a.Addr), "0.0.0.0")
	hosts := map[string]bool{"localhost": true, "127.0.0.1": true, "::1": true, listens: true}
	if a.PublicHost != "" {
		hosts[hostName(a.PublicHost)] = true
	}
	anyHost := a.Token != "" && (listens == "0.0.0.0" || listens == "::")
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, console := inConsole(r)
		form := console && r.Method == http.MethodPost && a.Token != ""
		switch {
		case !anyHost && !hosts[hostName(r.Host)]:
			Problem(w, http.StatusMisdirectedRequest, "", "this server does not answer for that host name; a proxy's own name must be set as the public host", "Host")
		case cross.Check(r) != nil:
			Problem(w, http.StatusForbidden, "", "a page of another origin may not do this", "Origin")
		case form && r.URL.RawQuery == loginQuery:
			g.login(w, r)
		case form && r.URL.RawQuery == logoutQuery:
			g.logout(w, r)
		default:
			g.admit(w, r)
		}
	})
}

// guard checks the credentials of one server's requests.
type guard struct {
	Access
	next     http.Handler
	sessions *sessions
	failures failures
}

// admit passes a request on if its credentials allow it.
func (g *guard) admit(w http.ResponseWriter, r *http.Request) {
	from, known := g.identify(r)
	switch {
	case !known:
		if askToLogIn(w, r) {
			return
		}
		// Two headers: some browsers look at the first challenge of each.
		w.Header().Add("WWW-Authenticate", `Basic realm="outlog: any name, and the token as password"`)
		w.Header().Add("WWW-Authenticate", `Bearer realm="outlog"`)
		Problem(w, http.StatusUnauthorized, "", "the token is missing, wrong or not valid for this path; send it as Authorization: Bearer <token>", "Authorization")
	case from.readOnly && r.Method != http.MethodGet && r.Method != http.MethodHead:
		Problem(w, http.StatusForbidden, "", "this token is read-only", "Authorization")
	default:
		g.next.ServeHTTP(w, withCaller(r, from))
	}
}

// identify authenticates a request. ok is false when its credentials are missing or wrong.
func (g *guard) identify(r *http.Request) (c caller, ok bool) {
	scoped := ""
	if g.Scoped != nil {
		scoped = g.Scoped(r)
	}
	unguarded := g.Token == "" && scoped == ""
	if unguarded || isLiveness(r) {
		return caller{}, true
	}
	if name, token, sent := sentToken(r); sent {
		if sameToken(token, scoped) {
			return caller{name: name}, true
		}
		if c, ok = g.authenticate(name, token); !ok {
			g.failures.slow(r)
		}
		return c, ok
	}
	if _, console := inConsole(r); console {
		for _, cookie := range r.CookiesNamed(sessionCookie) {
			if c, ok = g.sessions.resume(cookie.Value); ok {
				break
			}
		}
	}
	return c, ok
}

// hostName is a Host header without port and brackets, in lower case.
func hostName(host string) string {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	} else if strings.HasPrefix(host, "[") && strings.HasSuffix(host, "]") {
		host = host[1 : len(host)-1]
	}
	return strings.ToLower(host)
}

// isLiveness reports whether a request is the liveness probe. It needs no token:
// supervisors send it, and the answer only shows that the process is serving.
func isLiveness(r *http.Request) bool {
	return r.URL.Path == livenessPath && (r.Method == http.MethodGet || r.Method == http.MethodHead)
}
