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
func Guard(next http.Handler, access Access) http.Handler {
	access.Log = cmp.Or(access.Log, slog.New(slog.DiscardHandler))
	WarnIfShort(access.Log, "token", access.Token)
	WarnIfShort(access.Log, "read_token", access.ReadToken)
	g := &guard{Access: access, next: next, sessions: loadSessions(access), throttle: loginThrottle{log: access.Log}}
	crossOrigin := http.NewCrossOriginProtection()
	listenHost := cmp.Or(hostName(access.Addr), "0.0.0.0")
	allowedHosts := map[string]bool{"localhost": true, "127.0.0.1": true, "::1": true, listenHost: true}
	if access.PublicHost != "" {
		allowedHosts[hostName(access.PublicHost)] = true
	}
	allowsAnyHost := access.Token != "" && (listenHost == "0.0.0.0" || listenHost == "::")
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, inConsole := consoleSubpath(r)
		isConsoleForm := inConsole && r.Method == http.MethodPost && access.Token != ""
		switch {
		case !allowsAnyHost && !allowedHosts[hostName(r.Host)]:
			Problem(w, http.StatusMisdirectedRequest, "", "this server does not answer for that host name; a proxy's own name must be set as the public host", "Host")
		case crossOrigin.Check(r) != nil:
			Problem(w, http.StatusForbidden, "", "a page of another origin may not do this", "Origin")
		case isConsoleForm && r.URL.RawQuery == loginQuery:
			g.login(w, r)
		case isConsoleForm && r.URL.RawQuery == logoutQuery:
			g.logout(w, r)
		default:
			g.serveIfAuthorized(w, r)
		}
	})
}

// guard checks the credentials of one server's requests.
type guard struct {
	Access
	next     http.Handler
	sessions *sessionStore
	throttle loginThrottle
}

// serveIfAuthorized passes a request on if its credentials allow it.
func (g *guard) serveIfAuthorized(w http.ResponseWriter, r *http.Request) {
	sender, isAuthenticated := g.identify(r)
	switch {
	case !isAuthenticated:
		if askToLogIn(w, r) {
			return
		}
		// Two headers: some browsers look at the first challenge of each.
		w.Header().Add("WWW-Authenticate", `Basic realm="outlog: any name, and the token as password"`)
		w.Header().Add("WWW-Authenticate", `Bearer realm="outlog"`)
		Problem(w, http.StatusUnauthorized, "", "the token is missing, wrong or not valid for this path; send it as Authorization: Bearer <token>", "Authorization")
	case sender.readOnly && r.Method != http.MethodGet && r.Method != http.MethodHead:
		Problem(w, http.StatusForbidden, "", "this token is read-only", "Authorization")
	default:
		g.next.ServeHTTP(w, withCaller(r, sender))
	}
}

// identify authenticates a request. ok is false when its credentials are missing or wrong.
func (g *guard) identify(r *http.Request) (c caller, ok bool) {
	routeToken := ""
	if g.Scoped != nil {
		routeToken = g.Scoped(r)
	}
	needsNoToken := g.Token == "" && routeToken == ""
	if needsNoToken || isLiveness(r) {
		return caller{}, true
	}
	if name, token, sent := credentialsOf(r); sent {
		if sameToken(token, routeToken) {
			return caller{name: name}, true
		}
		if c, ok = g.authenticate(name, token); !ok {
			g.throttle.delayFailure(r)
		}
		return c, ok
	}
	if _, inConsole := consoleSubpath(r); inConsole {
		for _, cookie := range r.CookiesNamed(sessionCookie) {
			if c, ok = g.sessions.lookup(cookie.Value); ok {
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
