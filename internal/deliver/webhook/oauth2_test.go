package webhook

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOAuth2SettingsAreChecked(t *testing.T) {
	whole := OAuth2{TokenURL: "https://id.example/token", ClientID: "shop", ClientSecret: "s"}
	for want, w := range map[string]Webhook{
		"token_url: OAuth2 needs all": {OAuth2: OAuth2{ClientID: "shop"}},
		"token_url: plain http":       {OAuth2: OAuth2{TokenURL: "http://id.example/token", ClientID: "shop", ClientSecret: "s"}},
		"OAuth2 sets this header":     {OAuth2: whole, Headers: map[string]string{"authorization": "x"}},
	} {
		w.URL = "https://crm.example"
		require.ErrorContains(t, w.Check(), want)
	}
}

// TestOAuth2SecretWithSpecialCharacters: providers differ in where and how they read the secret.
func TestOAuth2SecretWithSpecialCharacters(t *testing.T) {
	const secret = "a+b/c=d%e&f"
	basic := func(r *http.Request) string { _, password, _ := r.BasicAuth(); return password }
	for name, accepts := range map[string]func(*http.Request) bool{
		"encoded":     func(r *http.Request) bool { return basic(r) == url.QueryEscape(secret) },
		"verbatim":    func(r *http.Request) bool { return basic(r) == secret },
		"in the body": func(r *http.Request) bool { return r.FormValue("client_secret") == secret },
	} {
		var refused atomic.Int32
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/token" && !accepts(r) {
				refused.Add(1)
				w.WriteHeader(http.StatusUnauthorized)
			}
			w.Header().Set("Content-Type", "application/json")
			fmt.Fprint(w, `{"access_token":"short-lived","expires_in":1}`) // too short to be used twice
		}))
		t.Cleanup(srv.Close)
		c := open(t, &Webhook{URL: srv.URL, OAuth2: OAuth2{TokenURL: srv.URL + "/token", ClientID: "shop", ClientSecret: secret}})
		require.NoError(t, c.Send(t.Context(), event).Err(), name)
		refused.Store(0)
		require.NoError(t, c.Send(t.Context(), event).Err(), name)
		require.Zero(t, refused.Load(), "%s: the form that worked is remembered", name)
	}
}
