package web

import (
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/datadir"
)

func serveRequest(h http.Handler, method, target string, header http.Header, body string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, "http://127.0.0.1"+target, strings.NewReader(body))
	maps.Copy(r.Header, header)
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

const actToken, readToken = "act-act-act-act-act", "read-read-read-read"

// whoami answers with the caller's name and rights.
var whoami = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
	_, _ = w.Write([]byte(CallerName(r) + map[bool]string{true: " acts", false: " reads"}[MayAct(r)]))
})

func logIn(h http.Handler, target, token, next string) *httptest.ResponseRecorder {
	form := http.Header{"Content-Type": {"application/x-www-form-urlencoded"}, "Origin": {"https://127.0.0.1"}}
	return serveRequest(h, "POST", target, form, url.Values{"name": {"Ada"}, "token": {token}, "next": {next}}.Encode())
}

func cookieOf(w *httptest.ResponseRecorder) http.Header {
	return http.Header{"Cookie": {sessionCookie + "=outdated; " + sessionCookie + "=" + w.Result().Cookies()[0].Value}}
}

// TestLogin: the cookie gives the rights of the token that was typed, in the console only. It
// outlives a restart, but not the logout, its age or a change of the token.
func TestLogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		access := Access{Addr: "127.0.0.1:80", Token: actToken, ReadToken: readToken, Dir: t.TempDir()}
		h := Guard(whoami, access)
		require.Empty(t, logIn(h, "/status/?login", "guess", "").Result().Cookies())

		for token, want := range map[string]string{actToken: "Ada acts", readToken: "Ada reads"} {
			w := logIn(h, "/status/?login", token, "")
			cookie, kept := w.Result().Cookies()[0], cookieOf(w)
			require.True(t, cookie.HttpOnly && cookie.Secure && cookie.SameSite == http.SameSiteLaxMode)
			require.Empty(t, cookie.Path, "the browser limits it to the folder of the form")
			require.Equal(t, want, serveRequest(h, "GET", "/status", kept, "").Body.String())
			require.Equal(t, token == actToken, serveRequest(h, "POST", "/status/act", kept, "").Code == 200)
			for _, path := range []string{"/events", "/pull/w", "/statuses", "/internal/status", "/status%2Fx"} {
				require.Equal(t, 401, serveRequest(h, "GET", path, kept, "").Code, path)
			}
			stored, err := os.ReadFile(datadir.Logins.In(access.Dir))
			require.NoError(t, err)
			require.NotContains(t, string(stored), cookie.Value)

			changed := Access{Addr: access.Addr, Token: "another-token-than-before", Dir: access.Dir}
			require.Equal(t, 401, serveRequest(Guard(whoami, changed), "GET", "/status", kept, "").Code)
			require.Equal(t, want, serveRequest(Guard(whoami, access), "GET", "/status", kept, "").Body.String(), "after a restart")

			other := cookieOf(logIn(h, "/status/?login", token, ""))
			require.Negative(t, serveRequest(h, "POST", "/status/?logout", kept, "").Result().Cookies()[0].MaxAge)
			require.Equal(t, 401, serveRequest(h, "GET", "/status", kept, "").Code)
			require.Equal(t, 401, serveRequest(Guard(whoami, access), "GET", "/status", kept, "").Code, "after a restart")
			require.Equal(t, 200, serveRequest(h, "GET", "/status", other, "").Code, "another browser stays logged in")
			time.Sleep(sessionLifetime + time.Second)
			require.Equal(t, 401, serveRequest(h, "GET", "/status", other, "").Code)
		}
		require.Equal(t, "/status", logIn(h, "/status?login", actToken, "").Result().Cookies()[0].Path)

		access.Dir = filepath.Join(access.Dir, "missing")
		h = Guard(whoami, access)
		require.Equal(t, 200, serveRequest(h, "GET", "/status", cookieOf(logIn(h, "/status/?login", actToken, "")), "").Code, "although it cannot be saved")
	})
}

// TestLoginReturnsToTheLink: the form keeps path and query, and leads nowhere outside the console.
func TestLoginReturnsToTheLink(t *testing.T) {
	h := Guard(whoami, Access{Addr: "127.0.0.1:80", Token: actToken})
	browser := http.Header{"Accept": {"text/html,*/*"}}
	for target, want := range map[string]string{
		"/status":                `action="./status/?login"><input type="hidden" name="next" value="">`,
		"/status/event/7":        `action="./../?login"><input type="hidden" name="next" value="event/7">`,
		"/status/find?q=order/1": `action="./?login"><input type="hidden" name="next" value="find?q=order/1">`,
	} {
		w := serveRequest(h, "GET", target, browser, "")
		require.Equal(t, 401, w.Code)
		require.Contains(t, w.Body.String(), want)
		require.NotContains(t, w.Header().Get("WWW-Authenticate"), "Basic", "no window of the browser's")
	}
	require.Equal(t, "./status", serveRequest(h, "GET", "/", browser, "").Header().Get("Location"))
	for next, want := range map[string]string{"find?q=a..b": "./find?q=a..b", "../x": "./", "%2e%2e/x": "./", "https://x.example": "./https://x.example"} {
		require.Equal(t, want, logIn(h, "/status/?login", actToken, next).Header().Get("Location"))
	}
}

// TestScopedToken: a route's own token opens that route only, with or without a main token.
func TestScopedToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		scoped := func(r *http.Request) string { return map[string]string{"/a": "token-a", "/b": "token-b"}[r.URL.Path] }
		for _, main := range []string{"", actToken} {
			h := Guard(whoami, Access{Addr: "127.0.0.1:80", Token: main, RouteToken: scoped})
			allowed := func(path, token string) bool {
				return serveRequest(h, "POST", path, http.Header{"Authorization": {"Bearer " + token}}, "").Code == 200
			}
			require.True(t, allowed("/a", "token-a"))
			require.False(t, allowed("/b", "token-a"))
			require.False(t, allowed("/a", ""))
			require.Equal(t, 401, serveRequest(h, "POST", "/a", nil, "").Code)
			require.Equal(t, main != "", allowed("/a", actToken))
			require.Equal(t, main == "", allowed("/status/act", "token-a"))
			require.Empty(t, logIn(h, "/status/?login", "token-a", "").Result().Cookies())
		}
	})
}

// TestWrongTokensAreSlowedAndLogged, whether they come in the form or in a header. The right
// token is not delayed, and the log has neither.
func TestWrongTokensAreSlowedAndLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var logged strings.Builder
		h := Guard(whoami, Access{Addr: "127.0.0.1:80", Token: "s3cret", ReadToken: readToken, Log: slog.New(slog.NewTextHandler(&logged, nil))})
		require.Equal(t, 1, strings.Count(logged.String(), "token is short"))
		took := func(do func()) time.Duration {
			began := time.Now()
			do()
			return time.Since(began)
		}
		form := func() { logIn(h, "/status/?login", "gue55", "") }
		header := func() { serveRequest(h, "GET", "/events", http.Header{"Authorization": {"Bearer gue55"}}, "") }
		require.Equal(t, failureDelayMin, took(form))
		for range 30 {
			form()
		}
		require.Equal(t, failureDelayMax, took(header))
		require.Zero(t, took(func() { require.Equal(t, 303, logIn(h, "/status/?login", "s3cret", "").Code) }))
		require.Equal(t, 3, strings.Count(logged.String(), "login failed"))
		require.NotRegexp(t, "s3cret|gue55", logged.String())
		time.Sleep(failureResetAfter)
		require.Equal(t, failureDelayMin, took(header))
	})
}

func TestWrongTokenKeepsTheName(t *testing.T) {
	h := Guard(whoami, Access{Addr: "127.0.0.1:80", Token: actToken})

	form := logIn(h, "/status/?login", "gue55", "").Body.String()

	require.Contains(t, form, `name="name" value="Ada"`)
	require.NotContains(t, form, "gue55")
}

func TestAuthorizationHeaderOfAProxy(t *testing.T) {
	for authorization, formStatus := range map[string]int{"Basic c3RhZmY6c2VjcmV0": 403, "Bearer of-a-sign-on-proxy": 401} {
		t.Run(authorization, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := Guard(whoami, Access{Addr: "127.0.0.1:80", Token: actToken, ReadToken: readToken, Page: "shop"})
				program := http.Header{"Authorization": {authorization}, "Accept": {"text/html, */*"}}
				browser := http.Header{"Authorization": {authorization}, "Accept": {"text/html"}, "Sec-Fetch-Site": {"none"}}

				began := time.Now()
				form := serveRequest(h, "GET", "/status/", browser, "")
				require.Equal(t, formStatus, form.Code)
				require.Contains(t, form.Body.String(), `name="token"`)
				require.Equal(t, failureDelayMin, time.Since(began))
				require.Equal(t, "./status/shop?order=7", serveRequest(h, "GET", "/shop?order=7", browser, "").Header().Get("Location"))

				for _, path := range []string{"/", "/shop", "/status/"} {
					require.Equal(t, 401, serveRequest(h, "GET", path, program, "").Code, path)
				}

				browser["Cookie"] = cookieOf(logIn(h, "/status/?login", readToken, ""))["Cookie"]
				require.Equal(t, "Ada reads", serveRequest(h, "GET", "/status/", browser, "").Body.String())
				require.Equal(t, 401, serveRequest(h, "GET", "/orders", browser, "").Code)
			})
		})
	}
}

func TestRefreshAfterALogoutKeepsAProxysPassword(t *testing.T) {
	h := Guard(whoami, Access{Addr: "127.0.0.1:80", Token: actToken})

	response := serveRequest(h, "GET", "/status/", http.Header{"Accept": {"text/html"}, "X-Requested-With": {"outlog"}}, "")

	require.Equal(t, http.StatusForbidden, response.Code, "a 401 would make the browser ask for it again")
	require.NotEmpty(t, response.Header().Get("WWW-Authenticate"))
}

func TestLoginKeepsTheFormOfAnAction(t *testing.T) {
	h := Guard(whoami, Access{Addr: "127.0.0.1:80", Token: actToken, ReadToken: readToken})
	browser := http.Header{"Content-Type": {"application/x-www-form-urlencoded"}, "Accept": {"text/html"}}
	const keptPayload = `<input type="hidden" name="payload" value="{&#34;qty&#34;: 2}">`
	action := url.Values{"do": {"correct"}, "payload": {`{"qty": 2}`}, "confirm": {"yes"}}
	logInWith := func(token string) *httptest.ResponseRecorder {
		return serveRequest(h, "POST", "/status/?login", browser, action.Encode()+"&next=act&token="+token)
	}

	t.Run("the login form has the fields, but no confirmation", func(t *testing.T) {
		page := serveRequest(h, "POST", "/status/act", browser, action.Encode()).Body.String()

		require.Contains(t, page, keptPayload)
		require.NotContains(t, page, `name="confirm"`)
	})

	t.Run("a token that cannot act leaves them there", func(t *testing.T) {
		for _, token := range []string{"guess", readToken} {
			w := logInWith(token)

			require.Empty(t, w.Result().Cookies())
			require.Contains(t, w.Body.String(), keptPayload)
			require.NotContains(t, w.Body.String(), token)
		}
	})

	t.Run("the browser posts them again after the login", func(t *testing.T) {
		w := logInWith(actToken)

		require.Equal(t, http.StatusTemporaryRedirect, w.Code)
		require.Equal(t, "./act", w.Header().Get("Location"))
	})
}
