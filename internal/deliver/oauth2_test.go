package deliver

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/webhook"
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
			if c.send(t.Context(), event).Verdict == dispatch.Delivered {
				delivered.Add(1)
			}
		})
	}
	senders.Wait()
	require.Equal(t, []int32{8, 1}, []int32{delivered.Load(), issued.Load()})

	valid.Store(3)
	require.Equal(t, dispatch.Returned, c.send(t.Context(), event).Verdict, "a revoked token costs no attempt")
	r := c.send(t.Context(), event)
	require.Equal(t, []any{dispatch.Failed, "refused Bearer [secret]\n"}, []any{r.Verdict, r.Answer}, "a token that never worked does")
	require.Equal(t, dispatch.Delivered, c.send(t.Context(), event).Verdict)

	r = with("/token", "battery-staple").send(t.Context(), event)
	require.Equal(t, []any{dispatch.Outage, true}, []any{r.Verdict, r.Unauthorized})
	require.EqualError(t, r.Err(), "no OAuth2 token: token_url answered 401 Unauthorized\nwrong secret [secret]\n")
	require.Contains(t, with("/moved", "correct-horse").send(t.Context(), event).Status, "answered 307")
}
