package web

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/binary"
	"html/template"
	"net/http"
	"strings"
	"time"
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
}

// identify authenticates a request. ok is false when its credentials are missing or wrong.
func (a Access) identify(r *http.Request) (c caller, ok bool) {
	if a.Token == "" {
		return caller{}, true
	}
	name, token, sent := r.BasicAuth()
	if !sent {
		scheme, rest, _ := strings.Cut(r.Header.Get("Authorization"), " ")
		if sent = strings.EqualFold(scheme, "Bearer"); sent {
			token = rest
		}
	}
	if sent {
		return a.judge(name, strings.TrimSpace(token))
	}
	cookie, err := r.Cookie(sessionCookie)
	if err != nil {
		return caller{}, false
	}
	return a.resume(cookie.Value, time.Now())
}

// judge compares a token with the full and the read-only token.
func (a Access) judge(name, token string) (caller, bool) {
	switch {
	case sameToken(token, a.Token):
		return caller{name: name}, true
	case a.ReadToken != "" && sameToken(token, a.ReadToken):
		return caller{name: name, readOnly: true}, true
	}
	return caller{}, false
}

// sameToken compares digests: comparing the strings would take a time that depends on
// the token's length.
func sameToken(a, b string) bool {
	x, y := sha256.Sum256([]byte(a)), sha256.Sum256([]byte(b))
	return subtle.ConstantTimeCompare(x[:], y[:]) == 1
}

// A session is a cookie that proves that its browser once had the token: the time it
// ends and a name, sealed with the token. The server keeps nothing, and another token
// ends all sessions.
const (
	sessionCookie = "outlog_session"
	sessionAge    = 30 * 24 * time.Hour
)

func session(token, name string, ends time.Time) string {
	text := binary.BigEndian.AppendUint64(nil, uint64(ends.Unix()))
	text = append(text, name...)
	return base64.RawURLEncoding.EncodeToString(append(seal(token, text), text...))
}

func seal(token string, text []byte) []byte {
	h := hmac.New(sha256.New, []byte("outlog session\x00"+token))
	h.Write(text)
	return h.Sum(nil)
}

func (a Access) resume(value string, now time.Time) (caller, bool) {
	b, err := base64.RawURLEncoding.DecodeString(value)
	if err != nil || len(b) < sha256.Size+8 {
		return caller{}, false
	}
	mac, text := b[:sha256.Size], b[sha256.Size:]
	if int64(binary.BigEndian.Uint64(text)) < now.Unix() {
		return caller{}, false
	}
	name := string(text[8:])
	switch {
	case hmac.Equal(mac, seal(a.Token, text)):
		return caller{name: name}, true
	case a.ReadToken != "" && hmac.Equal(mac, seal(a.ReadToken, text)):
		return caller{name: name, readOnly: true}, true
	}
	return caller{}, false
}

// These mark the requests of the login form and of the button that ends a session. They
// go to the page that was asked for, so that they work below any path.
const (
	loginQuery  = "login"
	logoutQuery = "logout"
)

// logout ends a browser's session. It reports false for all other requests.
func logout(w http.ResponseWriter, r *http.Request) bool {
	if r.Method != http.MethodPost || r.URL.RawQuery != logoutQuery {
		return false
	}
	http.SetCookie(w, &http.Cookie{Name: sessionCookie, Path: "/", MaxAge: -1, HttpOnly: true, SameSite: http.SameSiteLaxMode})
	SeeOther(w, "?")
	return true
}

// SeeOther redirects to a relative address. http.Redirect would make it absolute, without
// the path that a proxy has taken away.
func SeeOther(w http.ResponseWriter, relative string) {
	w.Header().Set("Location", relative)
	w.WriteHeader(http.StatusSeeOther)
}

// Home redirects from the path that it is mounted at to another one below the same folder.
func Home(relative string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { SeeOther(w, relative) })
}

// login handles a submitted login form, and shows the form to a browser without a
// session. It reports false for all other requests.
func (a Access) login(w http.ResponseWriter, r *http.Request) bool {
	if r.Method == http.MethodPost && r.URL.RawQuery == loginQuery {
		r.Body = http.MaxBytesReader(w, r.Body, 4<<10)
		name, token := strings.TrimSpace(r.PostFormValue("name")), strings.TrimSpace(r.PostFormValue("token"))
		if _, ok := a.judge(name, token); !ok || len(name) > 100 {
			loginForm(w, "That is not the token.")
			return true
		}
		ends := time.Now().Add(sessionAge)
		http.SetCookie(w, &http.Cookie{Name: sessionCookie, Value: session(token, name, ends), Path: "/", Expires: ends, HttpOnly: true,
			SameSite: http.SameSiteLaxMode, Secure: r.TLS != nil || strings.EqualFold(r.Header.Get("X-Forwarded-Proto"), "https")})
		SeeOther(w, "?")
		return true
	}
	if r.Header.Get("Authorization") == "" && strings.Contains(r.Header.Get("Accept"), "text/html") {
		loginForm(w, "")
		return true
	}
	return false
}

var loginPage = template.Must(template.New("login").Parse(`<!doctype html>
<html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width, initial-scale=1"><title>Log in – outlog</title>
<style>:root{color-scheme:light dark}body{font:16px/1.5 system-ui,sans-serif;max-width:24rem;margin:15vh auto;padding:0 1rem}label,input,button{display:block;width:100%;font:inherit}input,button{padding:.5rem;margin:.25rem 0 1rem;box-sizing:border-box}</style>
<h1>outlog</h1>
{{with .}}<p role="alert">{{.}}</p>{{end}}
<form method="post" action="?login">
<label>Your name, for the history<input name="name" autocomplete="username" maxlength="60"></label>
<label>Token<input name="token" type="password" autocomplete="current-password" required autofocus></label>
<button>Log in</button></form>
`))

func loginForm(w http.ResponseWriter, wrong string) {
	h := w.Header()
	h.Set("Content-Type", "text/html; charset=utf-8")
	h.Set("Content-Security-Policy", "default-src 'none'; style-src 'unsafe-inline'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'")
	h.Set("Cache-Control", "no-store")
	h.Set("WWW-Authenticate", `Bearer realm="outlog"`) // not Basic, for which the browser would show a window of its own
	w.WriteHeader(http.StatusUnauthorized)
	_ = loginPage.Execute(w, wrong) // a client that has disconnected needs no answer
}
