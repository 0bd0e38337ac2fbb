package webhook

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"reflect"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"

	"golang.org/x/oauth2"
	"golang.org/x/oauth2/clientcredentials"
	"golang.org/x/sync/singleflight"

	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/mask"
	"outlog/internal/deliver/network"
	"outlog/internal/engine/dispatch"
)

// OAuth2 holds the client credentials with which a webhook gets its access tokens. The zero
// value means that it needs none.
type OAuth2 struct {
	TokenURL               string
	ClientID, ClientSecret string
	Scopes                 []string
	Audience               string
}

// tokenSource fetches OAuth2 access tokens, and caches each until it expires or the receiver
// rejects it. Providers limit token requests, so it also rate-limits them. README.md has the
// rules.
type tokens struct {
	config   *clientcredentials.Config
	client   *httpClient
	fetching singleflight.Group

	// useRawCredentials is true if the provider has accepted credentials that were not form-encoded.
	verbatim atomic.Bool
	// useTokenType is true if the receiver has rejected the scheme Bearer, and accepted the token's
	// own type instead.
	ownType atomic.Bool

	mu      sync.Mutex
	current *token

	// rejections counts how often in a row the receiver has rejected the current token.
	refusals int
	// firstAttemptRejected is true if one of these rejections was for an event's first attempt.
	untried bool
	// replacementLimiter limits how often a token is replaced before it expires.
	early budget

	// fetchErr is the error of the last token request, if the provider has responded to it.
	failure error
	// fetchRetryLimiter limits the token requests that follow such an error.
	failures budget
	// retryAt is the time that the Retry-After header of fetchErr asks for.
	retryAt time.Time
}

// accessToken is a cached token, with a record of how the receiver has responded to it.
type token struct {
	*oauth2.Token
	issued time.Time
	mask   mask.Mask
	worked atomic.Bool

	// otherFailures counts consecutive failed responses that did not reject the token.
	// tokenSource.mu guards it.
	failures int
}

// isFresh reports whether the token is not about to expire. The margin is 10 s, or half of the
// token's lifetime if that is shorter.
func (t *token) isFresh() bool {
	if t.Expiry.IsZero() {
		return true
	}
	margin := min(10*time.Second, t.Expiry.Sub(t.issued)/2)
	return time.Until(t.Expiry) > margin
}

// hasCountedDownToZero reports whether the provider has returned the cached token t again, now
// with `expires_in: 0`, which means that it has expired. For a new token, 0 counts as an
// unknown lifetime instead, because other providers use it for "never expires". t may be nil.
func (t *token) hasRunOut(again *oauth2.Token) bool {
	isSameToken := t != nil && t.AccessToken == again.AccessToken
	return isSameToken && !t.Expiry.IsZero() && again.Expiry.IsZero()
}

// leakyBucket is a rate limiter that allows a burst of requests, and then one for each
// interval. The caller passes both limits with each call. Only time drains the bucket.
type budget struct{ paidAt time.Time }

const budgetBurst = 8

// These are the intervals between token requests once the burst is used up. Some providers
// allow only 1,000 requests a month. A token without a stated lifetime can only be replaced
// after a rejection, so its interval must be shorter.
const (
	earlyCost   = time.Hour
	undatedCost = 5 * time.Minute
	failureCost = time.Minute
)

// nextAllowedAt returns the earliest time at which the bucket allows another request.
func (b *budget) next(cost time.Duration, burst int) time.Time {
	return b.paidAt.Add(-time.Duration(burst-1) * cost)
}

// allow reports whether a request is allowed now, and if so, counts it.
func (b *budget) spend(cost time.Duration, burst int, now time.Time) bool {
	if now.Before(b.next(cost, burst)) {
		return false
	}
	b.paidAt = now.Add(max(0, b.paidAt.Sub(now)) + cost)
	return true
}

// noTokenUntil returns a suffix for an attempt's status, which explains why no token is
// requested.
func noTokenUntil(at time.Time, cause string) string {
	return "; outlog requests no token until " + at.UTC().Format(time.DateTime) + " UTC, because " + cause
}

// newTokenSource validates the settings. It returns nil if OAuth2 is not configured. Requests
// to the token endpoint use the same guard, proxy and client certificate as those to the
// receiver.
func (o OAuth2) open(proxy string, n network.Network) (*tokens, error) {
	switch {
	case reflect.DeepEqual(o, OAuth2{}):
		return nil, nil
	case o.TokenURL == "" || o.ClientID == "" || o.ClientSecret == "":
		return nil, kind.Wrong("token_url", "OAuth2 needs all of token_url, client_id and client_secret")
	}

	client, err := newHTTPClient("token_url", o.TokenURL, proxy, n)
	if err != nil {
		return nil, err
	}
	client.tls = func() (*tls.Config, error) { return providerTLSConfig(n) }

	config := &clientcredentials.Config{
		TokenURL:     o.TokenURL,
		ClientID:     o.ClientID,
		ClientSecret: o.ClientSecret,
		Scopes:       o.Scopes,
	}
	if o.Audience != "" {
		config.EndpointParams = url.Values{"audience": {o.Audience}}
	}
	return &tokens{config: config, client: client}, nil
}

// providerTLSConfig returns the TLS configuration for the token endpoint. It trusts the
// system's authorities in addition to the target's, because a receiver with a private CA often
// uses a public identity provider.
func providerTLSConfig(n network.Network) (*tls.Config, error) {
	config, err := n.TLSConfig()
	if err != nil {
		return nil, err
	}
	if n.CA == "" {
		return config, nil
	}

	systemRoots, err := x509.SystemCertPool()
	if err != nil {
		return config, nil // The target's own authorities may be enough.
	}
	config.RootCAs = systemRoots
	return config, network.AddAuthorities(systemRoots, n.CA)
}

// sendFunc sends an event with the given value of the Authorization header.
type sendFunc func(authorization string) dispatch.Result

// sendWithToken gets a token and sends an event with it. If the result suggests that the token
// is no longer valid, it drops the token, so that the next attempt fetches a new one.
func (t *tokens) authorized(ctx context.Context, untried bool, send sendFunc) dispatch.Result {
	current, err := t.get(ctx)
	if err != nil {
		r := tokenFailure(err)
		r.Status += t.waiting(time.Now())
		return r
	}

	r := t.trySchemes(current, send)

	if r.Response != "" {
		r.Response = current.mask.Apply(r.Response)
	}
	if r.Verdict == dispatch.Delivered {
		current.worked.Store(true)
	}

	t.noteFailure(current, r, time.Now())
	replaced, limitedUntil := t.note(current, r, untried, time.Now())
	switch {
	case !limitedUntil.IsZero():
		r.Status += noTokenUntil(limitedUntil, "many OAuth2 tokens were refused") +
			"; a reload gets a new one, and if that is refused too, check audience and scopes"
	case replaced && current.worked.Load():
		// The token was revoked or has expired early, which is not the event's fault.
		r.Verdict = dispatch.Requeued
		r.Unauthorized = false
	}
	return r
}

// trySchemes sends an event with the authorization scheme that worked last, which is Bearer or
// the token's own type. If the receiver rejects a token that it has never accepted, trySchemes
// tries the other scheme, and remembers it if the delivery succeeds.
func (t *tokens) trySchemes(current *token, send sendFunc) dispatch.Result {
	useTokenType := t.ownType.Load()
	scheme, otherScheme := "Bearer", current.Type()
	if useTokenType {
		scheme, otherScheme = otherScheme, scheme
	}

	result := send(scheme + " " + current.AccessToken)
	mayBeWrongScheme := result.Unauthorized && !current.worked.Load() && otherScheme != scheme
	if !mayBeWrongScheme {
		return result
	}

	otherResult := send(otherScheme + " " + current.AccessToken)
	if otherResult.Unauthorized {
		return result
	}
	if otherResult.OK() {
		useTokenType = !useTokenType
	}
	t.ownType.Store(useTokenType)
	return otherResult
}

// dropIfRejected drops the token after one 401, or three 403 in a row, if the rate limit
// allows. replaced is true if the token was rejected and the next attempt will use another one.
// limitedUntil is set if the token keeps being rejected, but cannot be replaced before that
// time.
func (t *tokens) note(
	used *token, r dispatch.Result, untried bool, now time.Time,
) (replaced bool, rationedUntil time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.current != used {
		return r.Unauthorized, time.Time{}
	}

	t.untried = untried || (t.untried && t.refusals > 0)
	if !r.Unauthorized {
		t.refusals = 0
		return false, time.Time{}
	}
	t.refusals++
	isPersistent := t.refusals >= kind.RefusalsInRow
	if r.Code == http.StatusForbidden && !isPersistent {
		return false, time.Time{}
	}

	cost := earlyCost
	if used.Expiry.IsZero() && used.worked.Load() {
		cost = undatedCost
	}

	// A single rejection may be the event's fault, and so may a series of rejected retries. They
	// get only half of the burst, which saves the rest for a token that was really revoked.
	burst := budgetBurst
	if !isPersistent || !t.untried {
		burst /= 2
	}

	if t.early.spend(cost, burst, now) {
		t.current = nil
		return true, time.Time{}
	}
	if isPersistent {
		return false, t.early.next(cost, burst)
	}
	return false, time.Time{}
}

// dropIfSilentlyExpired drops a token of unknown lifetime after three failed responses in a
// row, because some receivers report an expired token in the body of a 200. It uses only half
// of the burst, and leaves the rest to dropIfRejected.
func (t *tokens) noteFailure(used *token, r dispatch.Result, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.current != used || !used.Expiry.IsZero() {
		return
	}
	if r.OK() || r.Unauthorized || r.Code == 0 {
		used.failures = 0
		return
	}

	used.failures++
	if used.failures >= kind.RefusalsInRow && t.early.spend(undatedCost, budgetBurst/2, now) {
		t.current = nil
	}
}

// reset discards the cached token and the last error, at an operator's request. It does not
// change the rate limiters.
func (t *tokens) reset() {
	t.client.reconnect()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.current, t.failure = nil, nil
}

// get returns a valid token. Concurrent callers share one request for it.
func (t *tokens) get(ctx context.Context) (*token, error) {
	fetched := t.fetching.DoChan("", func() (any, error) {
		current, err := t.cached()
		if err != nil {
			return nil, err
		}
		if current != nil {
			return current, nil
		}
		return t.fetchAndCache()
	})

	select {
	case r := <-fetched:
		current, _ := r.Val.(*token)
		return current, r.Err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// fetchAndCache requests a token, and caches either the token or the provider's error.
func (t *tokens) fetchAndCache() (*token, error) {
	fetched, err := t.fetch()

	t.mu.Lock()
	defer t.mu.Unlock()
	previous := t.current
	t.current = nil
	t.refusals = 0
	t.failure = nil

	if err != nil {
		if _, gotNoResponse := errors.AsType[*url.Error](err); !gotNoResponse {
			t.failure = err
			t.retryAt = retryTime(err, time.Now())
		}
		return nil, err
	}

	if previous.hasRunOut(fetched) {
		fetched.Expiry = time.Now()
	}
	t.current = &token{Token: fetched, issued: time.Now(), mask: mask.New([]string{fetched.AccessToken})}
	return t.current, nil
}

// fetch requests a token from the provider. It has its own timeout, because several attempts
// may be waiting for it.
func (t *tokens) fetch() (*oauth2.Token, error) {
	ctx, cancel := context.WithTimeoutCause(context.Background(), kind.DefaultTimeout, kind.ErrTimeout)
	defer cancel()

	client := &http.Client{
		Transport:     t,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	fetched, err := t.config.Token(context.WithValue(ctx, oauth2.HTTPClient, client))
	if err != nil {
		return nil, err
	}
	return fetched, fitForHeader(fetched)
}

var errUnfitToken = errors.New(
	"token_url gave a token that cannot be sent in a header, because it is blank or has a control character")

// sanitizeToken trims a token and its type, and returns an error if the token is still invalid
// in a header. An invalid type is cleared, so that Bearer is used.
func fitForHeader(t *oauth2.Token) error {
	t.AccessToken, t.TokenType = strings.TrimSpace(t.AccessToken), strings.TrimSpace(t.TokenType)
	if strings.ContainsFunc(t.TokenType, unicode.IsControl) {
		t.TokenType = ""
	}
	if t.AccessToken == "" || strings.ContainsFunc(t.AccessToken, unicode.IsControl) {
		return errUnfitToken
	}
	return nil
}

// retryTime returns when the provider may be asked again after a failure.
func retryTime(failure error, now time.Time) time.Time {
	var wait time.Duration
	if refusal, ok := errors.AsType[*oauth2.RetrieveError](failure); ok && mayAskToWait(refusal.Response.StatusCode) {
		wait, _ = retryAfter(refusal.Response.Header, now)
	}
	return now.Add(wait)
}

// cached returns the cached token if it is fresh. It returns the last error if it is too early
// to ask the provider again. If both results are nil, the caller should fetch a token.
func (t *tokens) cached() (*token, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.current != nil && t.current.isFresh() {
		return t.current, nil
	}
	if t.failure == nil {
		return nil, nil
	}

	now := time.Now()
	mayRetry := !now.Before(t.retryAt) && t.failures.spend(failureCost, budgetBurst, now)
	if !mayRetry {
		return nil, t.failure
	}
	return nil, nil
}

// describeBackoff returns a suffix for an attempt's status, which says why and until when no
// token is requested after an error. It returns "" if a request is allowed now.
func (t *tokens) waiting(now time.Time) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	until, cause := t.retryAt, "token_url has sent Retry-After"
	if next := t.failures.next(failureCost, budgetBurst); next.After(until) {
		until, cause = next, "many token requests have failed"
	}
	if t.failure == nil || !until.After(now) {
		return ""
	}
	return noTokenUntil(until, cause)
}

// RoundTrip sends the library's request for a token through the guarded client.
//
// The library form-encodes the credentials in Basic authentication, as RFC 6749 requires. Many
// providers do not decode them, so refused credentials are tried again as they were written.
func (t *tokens) RoundTrip(r *http.Request) (*http.Response, error) {
	form, err := io.ReadAll(r.Body)
	if err = errors.Join(err, r.Body.Close()); err != nil {
		return nil, err
	}

	id, secret, basic := r.BasicAuth()
	sameWhenEncoded := id == t.config.ClientID && secret == t.config.ClientSecret
	if !basic || sameWhenEncoded {
		return t.post(r, form)
	}

	if !t.verbatim.Load() {
		resp, err := t.post(r, form)
		if err != nil {
			return resp, err
		}
		if !refusesClient(resp.StatusCode) {
			return resp, nil
		}
	}

	r = r.Clone(r.Context())
	r.SetBasicAuth(t.config.ClientID, t.config.ClientSecret)
	resp, err := t.post(r, form)
	if err != nil {
		return resp, err
	}
	t.verbatim.Store(resp.StatusCode == http.StatusOK)
	return resp, nil
}

// isInvalidClientStatus reports whether providers use status to reject client credentials.
func refusesClient(status int) bool {
	return status == http.StatusUnauthorized || status == http.StatusBadRequest
}

// post sends one token request with form as its body. It repairs the responses of providers
// that the library would not understand.
func (t *tokens) post(r *http.Request, form []byte) (*http.Response, error) {
	resp, err := t.client.do(r.Context(), func() *http.Request {
		again := r.Clone(r.Context())
		again.Body, again.GetBody = io.NopCloser(bytes.NewReader(form)), nil
		return again
	})
	if err != nil {
		return resp.Response, err
	}

	resp.Body = io.NopCloser(bytes.NewReader(withWholeLifetime(resp.body)))
	if json.Valid(resp.body) {
		// The library would parse a text/plain response as a form.
		resp.Header.Set("Content-Type", "application/json")
	}
	return resp.Response, nil
}

var oddLifetime = regexp.MustCompile(`"expires_in"\s*:\s*(?:""|"?(\d+)\.\d+"?)`)

// normalizeExpiresIn turns an empty or fractional expires_in into an integer, because the
// library rejects anything else.
func withWholeLifetime(body []byte) []byte {
	return oddLifetime.ReplaceAllFunc(body, func(found []byte) []byte {
		wholeSeconds := string(oddLifetime.FindSubmatch(found)[1])
		return []byte(`"expires_in":` + cmp.Or(wholeSeconds, "0"))
	})
}

// tokenFailure describes a failed request for a token. It is an outage, because no event can be sent.
func tokenFailure(err error) dispatch.Result {
	r := dispatch.Result{Verdict: dispatch.Outage, Status: "no OAuth2 token: "}
	if refusal, ok := errors.AsType[*oauth2.RetrieveError](err); ok {
		r.Code, r.Response = refusal.Response.StatusCode, string(refusal.Body)
		r.Status += "token_url " + statusText(r.Code)
		r.Unauthorized = refusesClient(r.Code)
	} else if errors.Is(err, kind.ErrTimeout) {
		r.Status += "token_url did not respond within the timeout"
	} else if request, ok := errors.AsType[*url.Error](err); ok {
		r.Status += request.Err.Error() // Leave out the URL, which may be secret.
	} else if errors.Is(err, errUnfitToken) {
		r.Status += err.Error()
	} else {
		r.Status += "token_url gave no usable response"
		r.Response = err.Error()
	}
	return r
}
