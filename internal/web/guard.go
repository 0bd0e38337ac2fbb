package web

import (
	"cmp"
	"net"
	"net/http"
	"strings"
)

// Guard protects a server. It lets a request through to next when
//
//   - its Host header names loopback, the host of Addr or PublicHost (else 421): a page whose own domain points at
//     127.0.0.1 sends its own name. A server that listens on every interface answers
//     for any name if there is a token: no page of another origin has that;
//   - it carries a token, if there is one, as "Authorization: Bearer <token>", as the
//     password of Basic authentication, or in the cookie that the login form sets
//     (else 401); GET /healthz needs none;
//   - it changes nothing, if the token is ReadToken (else 403);
//   - it is not a request of a page of another origin that could change
//     something (else 403).
func Guard(next http.Handler, a Access) http.Handler {
	cross := http.NewCrossOriginProtection()
	cross.SetDenyHandler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		Problem(w, http.StatusForbidden, "", "a page of another origin may not do this", "Origin")
	}))
	inner := cross.Handler(next)
	listens := cmp.Or(hostName(a.Addr), "0.0.0.0")
	hosts := map[string]bool{"localhost": true, "127.0.0.1": true, "::1": true, listens: true}
	if a.PublicHost != "" {
		hosts[hostName(a.PublicHost)] = true
	}
	anyHost := a.Token != "" && (listens == "0.0.0.0" || listens == "::")
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !anyHost && !hosts[hostName(r.Host)] {
			Problem(w, http.StatusMisdirectedRequest, "", "this server does not answer for that host name; a proxy's own name must be set as the public host", "Host")
			return
		}
		if logout(w, r) {
			return
		}
		from, known := a.identify(r)
		switch {
		case !known && !isLiveness(r):
			if a.login(w, r) {
				return
			}
			// Two headers: some browsers look at the first challenge of each.
			w.Header().Add("WWW-Authenticate", `Basic realm="outlog: any name, and the token as password"`)
			w.Header().Add("WWW-Authenticate", `Bearer realm="outlog"`)
			Problem(w, http.StatusUnauthorized, "", "send the token as Authorization: Bearer <token>", "Authorization")
		case from.readOnly && r.Method != http.MethodGet && r.Method != http.MethodHead:
			Problem(w, http.StatusForbidden, "", "this token may read only", "Authorization")
		default:
			inner.ServeHTTP(w, withCaller(r, from))
		}
	})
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
