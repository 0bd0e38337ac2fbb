package webhook

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"net/url"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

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
// rejects it. Providers limit token requests, so it also rate-limits them. README.md has the rules.
type tokenSource struct {
	config     *clientcredentials.Config
	client     *httpClient
	fetchGroup singleflight.Group

	// useRawCredentials is true if the provider has accepted credentials that were not
	// form-encoded.
	useRawCredentials atomic.Bool
	// useTokenType is true if the receiver has rejected the scheme Bearer, and accepted the token's
	// own type instead.
	useTokenType atomic.Bool

	mu      sync.Mutex
	current *accessToken

	// rejections counts how often in a row the receiver has rejected the current token.
	rejections int
	// firstAttemptRejected is true if one of these rejections was for an event's first attempt.
	firstAttemptRejected bool
	// replacementLimiter limits how often a token is replaced before it expires.
	replacementLimiter leakyBucket

	// fetchErr is the error of the last token request, if the provider has responded to it.
	fetchErr error
	// fetchRetryLimiter limits the token requests that follow such an error.
	fetchRetryLimiter leakyBucket
	// retryAt is the time that the Retry-After header of fetchErr asks for.
	retryAt time.Time
}

// accessToken is a cached token, with a record of how the receiver has responded to it.
type accessToken struct {
	*oauth2.Token
	issuedAt    time.Time
	mask        mask.Mask
	wasAccepted atomic.Bool

	// nonAuthFailures counts consecutive failed responses that did not reject the token.
	// tokenSource.mu guards it.
	nonAuthFailures int
}

// isFresh reports whether the token is not about to expire. The margin is 10 s, or half of the
// token's lifetime if that is shorter.
func (t *accessToken) isFresh() bool {
	if t.Expiry.IsZero() {
		return true
	}
	margin := min(10*time.Second, t.Expiry.Sub(t.issuedAt)/2)
	return time.Until(t.Expiry) > margin
}

// hasCountedDownToZero reports whether the provider has returned the cached token t again, now
// with `expires_in: 0`, which means that it has expired. For a new token, 0 counts as an
// unknown lifetime instead, because other providers use it for "never expires". t may be nil.
func (t *accessToken) hasCountedDownToZero(fetched *oauth2.Token) bool {
	isSameToken := t != nil && t.AccessToken == fetched.AccessToken
	return isSameToken && !t.Expiry.IsZero() && fetched.Expiry.IsZero()
}

// leakyBucket is a rate limiter that allows a burst of requests, and then one for each
// interval. The caller passes both limits with each call. Only time drains the bucket.
type leakyBucket struct{ emptyAt time.Time }

const tokenRequestBurst = 8

// These are the intervals between token requests once the burst is used up. Some providers
// allow only 1,000 requests a month. A token without a stated lifetime can only be replaced
// after a rejection, so its interval must be shorter.
const (
	replacementInterval     = time.Hour
	unknownLifetimeInterval = 5 * time.Minute
	fetchRetryInterval      = time.Minute
)

// nextAllowedAt returns the earliest time at which the bucket allows another request.
func (b *leakyBucket) nextAllowedAt(interval time.Duration, burst int) time.Time {
	return b.emptyAt.Add(-time.Duration(burst-1) * interval)
}

// allow reports whether a request is allowed now, and if so, counts it.
func (b *leakyBucket) allow(interval time.Duration, burst int, now time.Time) bool {
	if now.Before(b.nextAllowedAt(interval, burst)) {
		return false
	}
	b.emptyAt = now.Add(max(0, b.emptyAt.Sub(now)) + interval)
	return true
}

// noTokenUntil returns a suffix for an attempt's status, which explains why no token is requested.
func noTokenUntil(at time.Time, cause string) string {
	return "; outlog requests no token until " + at.UTC().Format(time.DateTime) + " UTC, because " + cause
}

// newTokenSource validates the settings. It returns nil if OAuth2 is not configured. Requests to
// the token endpoint use the same guard, proxy and client certificate as those to the receiver.
func (o OAuth2) newTokenSource(proxy string, n network.Network) (*tokenSource, error) {
	switch {
	case reflect.DeepEqual(o, OAuth2{}):
		return nil, nil
	case o.TokenURL == "" || o.ClientID == "" || o.ClientSecret == "":
		return nil, kind.SettingErrorf("token_url", "OAuth2 needs all of token_url, client_id and client_secret")
	}

	client, err := newHTTPClient("token_url", o.TokenURL, proxy, n)
	if err != nil {
		return nil, err
	}
	client.tlsConfig = func() (*tls.Config, error) { return providerTLSConfig(n) }

	config := &clientcredentials.Config{
		TokenURL:     o.TokenURL,
		ClientID:     o.ClientID,
		ClientSecret: o.ClientSecret,
		Scopes:       o.Scopes,
	}
	if o.Audience != "" {
		config.EndpointParams = url.Values{"audience": {o.Audience}}
	}
	return &tokenSource{config: config, client: client}, nil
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
func (s *tokenSource) sendWithToken(ctx context.Context, isFirstAttempt bool, send sendFunc) dispatch.Result {
	token, err := s.get(ctx)
	if err != nil {
		result := tokenFailure(err)
		result.Status += s.describeBackoff(time.Now())
		return result
	}

	result := s.trySchemes(token, send)

	if result.Response != "" {
		result.Response = token.mask.Apply(result.Response)
	}
	if result.Verdict == dispatch.Delivered {
		token.wasAccepted.Store(true)
	}

	s.dropIfSilentlyExpired(token, result, time.Now())
	replaced, limitedUntil := s.dropIfRejected(token, result, isFirstAttempt, time.Now())
	switch {
	case !limitedUntil.IsZero():
		result.Status += noTokenUntil(limitedUntil, "many OAuth2 tokens were refused") +
			"; a reload gets a new one, and if that is refused too, check audience and scopes"
	case replaced && token.wasAccepted.Load():
		// The token was revoked or has expired early, which is not the event's fault.
		result.Verdict = dispatch.Requeued
		result.Unauthorized = false
	}
	return result
}

// trySchemes sends an event with the authorization scheme that worked last, which is Bearer or
// the token's own type. If the receiver rejects a token that it has never accepted, trySchemes
// tries the other scheme, and remembers it if the delivery succeeds.
func (s *tokenSource) trySchemes(token *accessToken, send sendFunc) dispatch.Result {
	useTokenType := s.useTokenType.Load()
	scheme, otherScheme := "Bearer", token.Type()
	if useTokenType {
		scheme, otherScheme = otherScheme, scheme
	}

	result := send(scheme + " " + token.AccessToken)
	mayBeWrongScheme := result.Unauthorized && !token.wasAccepted.Load() && otherScheme != scheme
	if !mayBeWrongScheme {
		return result
	}

	otherResult := send(otherScheme + " " + token.AccessToken)
	if otherResult.Unauthorized {
		return result
	}
	if otherResult.OK() {
		useTokenType = !useTokenType
	}
	s.useTokenType.Store(useTokenType)
	return otherResult
}

// dropIfRejected drops the token after one 401, or three 403 in a row, if the rate limit allows.
// replaced is true if the token was rejected and the next attempt will use another one.
// limitedUntil is set if the token keeps being rejected, but cannot be replaced before that time.
func (s *tokenSource) dropIfRejected(
	token *accessToken, result dispatch.Result, isFirstAttempt bool, now time.Time,
) (replaced bool, limitedUntil time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current != token {
		return result.Unauthorized, time.Time{}
	}

	if s.rejections == 0 {
		s.firstAttemptRejected = false // A new series of rejections may start here.
	}
	if isFirstAttempt {
		s.firstAttemptRejected = true
	}

	if !result.Unauthorized {
		s.rejections = 0
		return false, time.Time{}
	}
	s.rejections++
	isPersistent := s.rejections >= kind.MaxAuthFailures
	if result.Code == http.StatusForbidden && !isPersistent {
		return false, time.Time{}
	}

	interval := replacementInterval
	if token.Expiry.IsZero() && token.wasAccepted.Load() {
		interval = unknownLifetimeInterval
	}

	// A single rejection may be the event's fault, and so may a series of rejected retries. They
	// get only half of the burst, which saves the rest for a token that was really revoked.
	burst := tokenRequestBurst
	if !isPersistent || !s.firstAttemptRejected {
		burst /= 2
	}

	if s.replacementLimiter.allow(interval, burst, now) {
		s.current = nil
		return true, time.Time{}
	}
	if isPersistent {
		return false, s.replacementLimiter.nextAllowedAt(interval, burst)
	}
	return false, time.Time{}
}

// dropIfSilentlyExpired discards the cached token if it may have expired without a 401 or 403, so
// that the next request fetches a new one. Some receivers report an expired token only in the body
// of a 200. So a token of unknown lifetime is dropped after three failed responses in a row.
func (s *tokenSource) dropIfSilentlyExpired(token *accessToken, result dispatch.Result, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current != token || !token.Expiry.IsZero() {
		return
	}
	hasNoResponse := result.Code == 0
	if result.OK() || result.Unauthorized || hasNoResponse {
		token.nonAuthFailures = 0
		return
	}

	token.nonAuthFailures++
	if token.nonAuthFailures < kind.MaxAuthFailures {
		return
	}

	// The limiter allows tokenRequestBurst replacements in quick succession. This expiry is only a
	// guess, so it leaves half of them for tokens that the receiver rejects explicitly.
	if s.replacementLimiter.allow(unknownLifetimeInterval, tokenRequestBurst/2, now) {
		s.current = nil
	}
}

// reset discards the cached token and the last error, at an operator's request. It does not
// change the rate limiters.
func (s *tokenSource) reset() {
	s.client.reconnect()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.current, s.fetchErr = nil, nil
}
