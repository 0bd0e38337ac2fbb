package deliver

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestOAuth2: a token is shared until the receiver refuses it, and is never shown.
func TestOAuth2(t *testing.T) {
	var issued, valid atomic.Int32
	mux := http.NewServeMux()
	mux.HandleFunc("POST /token", func(w http.ResponseWriter, r *http.Request) {
		if id, secret, _ := r.BasicAuth(); id != "shop" || secret != "correct-horse" {
			http.Error(w, "wrong secret "+r.FormValue("client_secret"), http.StatusUnauthorized)
		} else if r.FormValue("grant_type") == "client_credentials" && r.FormValue("scope") == "a b" && r.FormValue("audience") == "crm" {
			w.Header().Set("Content-Type", "application/json")
			fmt.Fprintf(w, `{"access_token":"access-%d","token_type":"bearer","expires_in":3600}`, issued.Add(1))
		}
	})
	mux.HandleFunc("POST /hook", func(w http.ResponseWriter, r *http.Request) {
		if got := r.Header.Get("Authorization"); got != fmt.Sprint("Bearer access-", valid.Load()) {
			http.Error(w, "refused "+got, http.StatusUnauthorized)
		}
	})
	mux.Handle("POST /moved", http.RedirectHandler("/token", http.StatusTemporaryRedirect))
	srv := httptest.NewServer(mux)
	defer srv.Close()
	with := func(path, secret string) *client {
		return open(t, Spec{To: &Webhook{URL: srv.URL + "/hook", OAuth2: OAuth2{TokenURL: srv.URL + path, ClientID: "shop", ClientSecret: secret, Scopes: []string{"a", "b"}, Audience: "crm"}}})
	}
	c := with("/token", "correct-horse")
	valid.Store(1)
	var senders sync.WaitGroup
	var delivered atomic.Int32
	for range 8 {
		senders.Go(func() {
			if c.send(t.Context(), event).Verdict == Delivered {
				delivered.Add(1)
			}
		})
	}
	senders.Wait()
	require.Equal(t, []int32{8, 1}, []int32{delivered.Load(), issued.Load()})

	valid.Store(3)
	require.Equal(t, Returned, c.send(t.Context(), event).Verdict, "a revoked token costs no attempt")
	r := c.send(t.Context(), event)
	require.Equal(t, []any{Failed, "refused Bearer [secret]\n"}, []any{r.Verdict, r.Answer}, "a token that never worked does")
	require.Equal(t, Delivered, c.send(t.Context(), event).Verdict)

	r = with("/token", "battery-staple").send(t.Context(), event)
	require.Equal(t, []any{Outage, true}, []any{r.Verdict, r.Unauthorized})
	require.EqualError(t, r.Err(), "no OAuth2 token: token_url answered 401 Unauthorized\nwrong secret [secret]\n")
	require.Contains(t, with("/moved", "correct-horse").send(t.Context(), event).Status, "answered 307")
}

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
		c := open(t, Spec{To: &Webhook{URL: srv.URL, OAuth2: OAuth2{TokenURL: srv.URL + "/token", ClientID: "shop", ClientSecret: secret}}})
		require.NoError(t, c.send(t.Context(), event).Err(), name)
		refused.Store(0)
		require.NoError(t, c.send(t.Context(), event).Err(), name)
		require.Zero(t, refused.Load(), "%s: the form that worked is remembered", name)
	}
}
