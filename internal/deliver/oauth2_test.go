package deliver

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/deliver/webhook"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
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
		return open(t, Spec{To: &webhook.Webhook{URL: srv.URL + "/hook", OAuth2: webhook.OAuth2{TokenURL: srv.URL + path, ClientID: "shop", ClientSecret: secret, Scopes: []string{"a", "b"}, Audience: "crm"}}})
	}
	c := with("/token", "correct-horse")
	valid.Store(1)
	var senders sync.WaitGroup
	var delivered atomic.Int32
	for range 8 {
		senders.Go(func() {
			if c.sendUnlogged(t.Context(), event).Verdict == dispatch.Delivered {
				delivered.Add(1)
			}
		})
	}
	senders.Wait()
	require.Equal(t, []int32{8, 1}, []int32{delivered.Load(), issued.Load()})

	valid.Store(3)
	require.Equal(t, dispatch.Requeued, c.sendUnlogged(t.Context(), event).Verdict, "a revoked token costs no attempt")
	r := c.sendUnlogged(t.Context(), event)
	require.Equal(t, []any{dispatch.Failed, "refused Bearer [secret]\n"}, []any{r.Verdict, r.Response}, "a token that never worked does")
	require.Equal(t, dispatch.Delivered, c.sendUnlogged(t.Context(), event).Verdict)

	r = with("/token", "battery-staple").sendUnlogged(t.Context(), event)
	require.Equal(t, []any{dispatch.Outage, true}, []any{r.Verdict, r.Unauthorized})
	require.EqualError(t, r.Err(), "no OAuth2 token: token_url answered 401 Unauthorized\nwrong secret [secret]\n")
	require.Contains(t, with("/moved", "correct-horse").sendUnlogged(t.Context(), event).Status, "answered 307")
}

// TestReloadAndResumeDropTheToken, although the receiver's status does not blame it.
func TestReloadAndResumeDropTheToken(t *testing.T) {
	var issued atomic.Int32
	used := make(chan string, 10)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if w.Header().Set("Content-Type", "application/json"); r.URL.Path == "/token" {
			fmt.Fprintf(w, `{"access_token":"%d"}`, issued.Add(1))
		} else {
			used <- r.Header.Get("Authorization")
		}
	}))
	defer srv.Close()
	spec := Spec{Name: "erp", To: &webhook.Webhook{URL: srv.URL, OAuth2: webhook.OAuth2{TokenURL: srv.URL + "/token", ClientID: "shop", ClientSecret: "s"}}}
	f := start(t, spec)
	next := func() string {
		f.emit("1", 1)
		defer f.awaitDelivered()
		return testkit.Receive(t, used)
	}
	require.Equal(t, []string{"Bearer 1", "Bearer 1"}, []string{next(), next()})
	f.apply(spec)
	require.Equal(t, []string{"Bearer 2", "Bearer 2"}, []string{next(), next()})
	_, err := admin.Resume(t.Context(), f.node.Store(), "erp", "")
	require.NoError(t, err)
	require.Eventually(t, f.runner("erp").credentialsStale.Load, testkit.Limit, time.Millisecond)
	require.Equal(t, []string{"Bearer 3", "Bearer 3"}, []string{next(), next()})
}
