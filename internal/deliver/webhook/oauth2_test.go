package webhook

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	"outlog/internal/deliver/kind"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"

	"github.com/stretchr/testify/require"
	"golang.org/x/oauth2"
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
			fmt.Fprint(w, `{"access_token":"a"}`)
		}))
		t.Cleanup(srv.Close)
		c := open(t, &Webhook{URL: srv.URL, OAuth2: OAuth2{TokenURL: srv.URL + "/token", ClientID: "shop", ClientSecret: secret}})
		require.NoError(t, c.Send(t.Context(), event).Err(), name)
		refused.Store(0)
		c.DropCredentials()
		require.NoError(t, c.Send(t.Context(), event).Err(), name)
		require.Zero(t, refused.Load(), "%s: the form that worked is remembered", name)
	}
}

// startTokenProvider issues numbered tokens with further JSON members, and has a receiver that answers as told.
func startTokenProvider(t *testing.T, members string, answer func(authorization string) int) (h *sender, issued *atomic.Int32) {
	issued = new(atomic.Int32)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/token" {
			w.WriteHeader(answer(r.Header.Get("Authorization")))
			return
		}
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"access_token":"token-%d"%s}`, issued.Add(1), members)
	}))
	t.Cleanup(srv.Close)
	return open(t, &Webhook{URL: srv.URL, OAuth2: OAuth2{TokenURL: srv.URL + "/token", ClientID: "shop", ClientSecret: "s"}}), issued
}

// TestTokenReplacementIsRateLimited: whatever mix of successes and refusals a receiver gives, few tokens are issued.
func TestTokenReplacementIsRateLimited(t *testing.T) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	for _, statuses := range [][]int{{401}, {403}, {200, 401}, {200, 401, 403, 500}} {
		var status atomic.Int32
		h, issued := startTokenProvider(t, `,"expires_in":86400`, func(string) int { return int(status.Load()) })
		returned := 0
		for range 200 {
			status.Store(int32(statuses[random.IntN(len(statuses))]))
			if h.Send(t.Context(), event).Verdict == dispatch.Requeued {
				returned++
			}
		}
		require.EqualValues(t, 1+tokenRequestBurst, issued.Load(), statuses)
		require.LessOrEqual(t, returned, tokenRequestBurst)
		h.DropCredentials()
		status.Store(401)
		for range kind.MaxAuthFailures - 1 {
			h.Send(t.Context(), event)
		}
		require.Contains(t, h.Send(t.Context(), event).Status, "many OAuth2 tokens were refused")
		require.EqualValues(t, 2+tokenRequestBurst, issued.Load(), "an operator gets one more")
	}
}

func TestMonthOfRefusals(t *testing.T) {
	for cost, token := range map[time.Duration]*accessToken{replacementInterval: {Token: &oauth2.Token{Expiry: time.Now()}}, unknownLifetimeInterval: {Token: &oauth2.Token{}}} {
		token.wasAccepted.Store(true)
		var all tokenSource
		issued, start := 0, time.Now()
		for at := time.Duration(0); at < 31*24*time.Hour; at += 10 * time.Second {
			all.current = token
			if replaced, _ := all.dropIfRejected(token, dispatch.Result{Code: 401, Unauthorized: true}, true, start.Add(at)); replaced {
				issued++
			}
		}
		require.InDelta(t, int(31*24*time.Hour/cost), issued, tokenRequestBurst)
	}
}

func TestFailedTokenRequestsAreRateLimited(t *testing.T) {
	var requests atomic.Int32
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { requests.Add(1); w.WriteHeader(http.StatusUnauthorized) }))
	defer srv.Close()
	h := open(t, &Webhook{URL: srv.URL, OAuth2: OAuth2{TokenURL: srv.URL, ClientID: "shop", ClientSecret: "s"}})
	for range 100 {
		require.Contains(t, h.Send(t.Context(), event).Status, "token_url answered 401")
	}
	require.EqualValues(t, 2*(1+tokenRequestBurst), requests.Load(), "each tries two forms of the credentials")
}

// TestWaitForTokenIsInTheStatus, which is what `outlog status` and the target's page show of a failure.
func TestWaitForTokenIsInTheStatus(t *testing.T) {
	began := time.Now()
	requireWait := func(status, cause string, wait time.Duration) {
		t.Helper()
		require.Contains(t, status, cause)
		until, err := time.Parse(time.DateTime, regexp.MustCompile(`\d+-\d+-\d+ [\d:]+`).FindString(status))
		require.NoError(t, err, status)
		require.WithinRange(t, until, began.Add(wait-time.Second), time.Now().Add(wait+time.Second))
	}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Retry-After", r.URL.Query().Get("after"))
		w.WriteHeader(http.StatusTooManyRequests)
	}))
	defer srv.Close()
	refused := func(after string) *sender {
		return open(t, &Webhook{URL: srv.URL, OAuth2: OAuth2{TokenURL: srv.URL + "?after=" + after, ClientID: "shop", ClientSecret: "s"}})
	}
	h := refused("7200")
	first := h.Send(t.Context(), event).Status
	requireWait(first, "Retry-After", 2*time.Hour)
	require.Equal(t, first, h.Send(t.Context(), event).Status)

	h = refused("")
	for range tokenRequestBurst {
		require.NotContains(t, h.Send(t.Context(), event).Status, "until")
	}
	requireWait(h.Send(t.Context(), event).Status, "many token requests have failed", fetchRetryInterval)

	h, _ = startTokenProvider(t, `,"expires_in":86400`, func(string) int { return http.StatusUnauthorized })
	for range tokenRequestBurst * kind.MaxAuthFailures {
		h.Send(t.Context(), event)
	}
	requireWait(h.Send(t.Context(), event).Status, "many OAuth2 tokens were refused", replacementInterval)
}

func TestRunOf403ReplacesTheToken(t *testing.T) {
	var valid atomic.Value
	valid.Store("Bearer token-1")
	h, _ := startTokenProvider(t, "", func(got string) int { return map[bool]int{true: 200, false: 403}[got == valid.Load()] })
	require.NoError(t, h.Send(t.Context(), event).Err())
	valid.Store("Bearer token-2")
	for _, want := range []dispatch.Verdict{dispatch.Failed, dispatch.Failed, dispatch.Requeued, dispatch.Delivered} {
		require.Equal(t, want, h.Send(t.Context(), event).Verdict)
	}
}

// TestSchemeIsBearer, unless the receiver wants the type that the provider names.
func TestSchemeIsBearer(t *testing.T) {
	for scheme, want := range map[string]int32{"Bearer": 3, "BearerToken": 4} {
		var requests atomic.Int32
		h, _ := startTokenProvider(t, `,"token_type":"BearerToken"`, func(got string) int {
			requests.Add(1)
			return map[bool]int{true: 200, false: 401}[got == scheme+" token-1"]
		})
		for range 3 {
			require.NoError(t, h.Send(t.Context(), event).Err())
		}
		require.Equal(t, want, requests.Load())
	}
}

// TestSingleRefusalsLeaveTokensForARevocation: the receiver answers 401 to every other event.
func TestSingleRefusalsLeaveTokensForARevocation(t *testing.T) {
	var requests atomic.Int32
	var revoked atomic.Value
	h, issued := startTokenProvider(t, `,"expires_in":86400`, func(got string) int {
		n := requests.Add(1)
		return map[bool]int{true: 401, false: 200}[n <= 40 && n%2 == 1 || got == revoked.Load()]
	})
	for range 40 {
		h.Send(t.Context(), event)
	}
	revoked.Store(fmt.Sprint("Bearer token-", issued.Load()))
	for range kind.MaxAuthFailures {
		require.Error(t, h.Send(t.Context(), event).Err())
	}
	require.NoError(t, h.Send(t.Context(), event).Err())
}

// TestRetriesLeaveTokensForARevocation: the receiver forbids a few events, whose retries follow each other.
func TestRetriesLeaveTokensForARevocation(t *testing.T) {
	var revoked atomic.Value
	h, issued := startTokenProvider(t, `,"expires_in":86400`, func(got string) int {
		return map[bool]int{true: 403, false: 200}[revoked.Load() == nil || got == revoked.Load()]
	})
	for i := range 60 {
		forbidden := event
		forbidden.Attempts = i / 4
		require.Error(t, h.Send(t.Context(), forbidden).Err())
	}
	revoked.Store(fmt.Sprint("Bearer token-", issued.Load()))
	require.Error(t, h.Send(t.Context(), event).Err())
	require.NoError(t, h.Send(t.Context(), event).Err())
}

func TestNonIntegerExpiresIn(t *testing.T) {
	for _, lifetime := range []string{`3600.0`, `"3599.5"`, `""`, `"1799"`, `10`} {
		h, issued := startTokenProvider(t, `,"expires_in": `+lifetime, func(string) int { return 200 })
		for range 3 {
			require.NoError(t, h.Send(t.Context(), event).Err(), lifetime)
		}
		require.EqualValues(t, 1, issued.Load(), lifetime)
	}
}

func TestOAuth2ObeysRetryAfter(t *testing.T) {
	var limited atomic.Bool
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if w.Header().Set("Content-Type", "application/json"); limited.Load() {
			w.Header().Set("Retry-After", "600")
			w.WriteHeader(http.StatusTooManyRequests)
		}
		fmt.Fprint(w, `{"access_token":"a"}`)
	}))
	t.Cleanup(srv.Close)
	h := open(t, &Webhook{URL: srv.URL, OAuth2: OAuth2{TokenURL: srv.URL + "/token", ClientID: "shop", ClientSecret: "s"}})
	for name, end := range map[string]func(){
		"time":     func() { h.tokens.retryAt = h.tokens.retryAt.Add(-600 * time.Second) },
		"operator": h.DropCredentials,
	} {
		h.DropCredentials()
		limited.Store(true)
		require.ErrorContains(t, h.Send(t.Context(), event).Err(), "429")
		limited.Store(false)
		require.ErrorContains(t, h.Send(t.Context(), event).Err(), "429", "the provider is not asked yet")
		end()
		require.NoError(t, h.Send(t.Context(), event).Err(), name)
	}
}

// TestTokenMustFitIntoAHeader: space around a token is dropped, and any other control character makes it unusable.
func TestTokenMustFitIntoAHeader(t *testing.T) {
	var got atomic.Value
	accept := func(authorization string) int { got.Store(authorization); return http.StatusOK }
	h, _ := startTokenProvider(t, `,"access_token":" private\r\n"`, accept)
	require.NoError(t, h.Send(t.Context(), event).Err())
	require.Equal(t, "Bearer private", got.Load())

	for _, token := range []string{`private\nline`, `\n`} {
		h, issued := startTokenProvider(t, `,"access_token":"`+token+`"`, accept)
		for range 100 {
			r := h.Send(t.Context(), event)
			require.Equal(t, dispatch.Outage, r.Verdict)
			require.Contains(t, r.Status, "no OAuth2 token: token_url gave a token that cannot be sent in a header")
			require.NotContains(t, r.Status+r.Response, "private")
		}
		require.Greater(t, issued.Load(), int32(1), "the token is not kept")
		require.LessOrEqual(t, issued.Load(), int32(1+tokenRequestBurst))
	}

	h, _ = startTokenProvider(t, `,"token_type":"a\nb"`, func(string) int { return http.StatusUnauthorized })
	require.Equal(t, http.StatusUnauthorized, h.Send(t.Context(), event).Code, "such a type is not tried")
}

func TestHangingTokenEndpointIsATimeout(t *testing.T) {
	ctx, expire := context.WithCancelCause(t.Context())
	release := make(chan struct{})
	srv := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { expire(kind.ErrTimeout); <-release }))
	defer srv.Close()
	defer close(release)
	r := open(t, &Webhook{URL: srv.URL, OAuth2: OAuth2{TokenURL: srv.URL, ClientID: "shop", ClientSecret: "s"}}).Send(ctx, event)
	require.Equal(t, dispatch.Outage, r.Verdict)
	require.Equal(t, "no OAuth2 token: token_url did not respond within the timeout", r.Status)
}

// TestTokenInJSONOfAnyContentType: some providers label it as text.
func TestTokenInJSONOfAnyContentType(t *testing.T) {
	for _, body := range []string{`{"access_token":"t"}`, `access_token=t`} {
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/token" {
				w.Header().Set("Content-Type", "text/plain")
				fmt.Fprint(w, body)
			} else if r.Header.Get("Authorization") != "Bearer t" {
				w.WriteHeader(http.StatusUnauthorized)
			}
		}))
		t.Cleanup(srv.Close)
		h := open(t, &Webhook{URL: srv.URL, OAuth2: OAuth2{TokenURL: srv.URL + "/token", ClientID: "shop", ClientSecret: "s"}})
		require.NoError(t, h.Send(t.Context(), event).Err(), body)
	}
}

// TestLifetimeThatCountsDownToZero: the provider returns its current token with the remaining seconds.
func TestLifetimeThatCountsDownToZero(t *testing.T) {
	issue := make(chan string, 1)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, <-issue) }))
	defer srv.Close()
	h := open(t, &Webhook{URL: srv.URL, OAuth2: OAuth2{TokenURL: srv.URL, ClientID: "shop", ClientSecret: "s"}})
	h.tokens.current = &accessToken{Token: &oauth2.Token{AccessToken: "old", Expiry: time.Now()}, issuedAt: time.Now().Add(-time.Hour)}
	for _, name := range []string{"old", "new"} {
		issue <- fmt.Sprintf(`{"access_token":%q,"expires_in":0}`, name)
		got, err := h.tokens.get(t.Context())
		require.NoError(t, err)
		require.Equal(t, name, got.AccessToken)
		require.Equal(t, name == "new", got.isFresh(), "only a new token's 0 is an unknown lifetime")
	}
}

func TestFailuresDropATokenOfUnknownLifetime(t *testing.T) {
	for members, want := range map[string]int{`,"expires_in":0`: 1 + tokenRequestBurst/2, `,"expires_in":3600`: 1} {
		h, issued := startTokenProvider(t, members, func(string) int { return http.StatusBadRequest })
		for range 50 {
			require.Equal(t, dispatch.Failed, h.Send(t.Context(), event).Verdict)
		}
		require.EqualValues(t, want, issued.Load(), members)
	}
}
