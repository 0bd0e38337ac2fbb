package webhook

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"
	"unicode"

	"golang.org/x/oauth2"

	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/mask"
	"outlog/internal/engine/dispatch"
)

// get returns a valid token. Concurrent callers share one request for it.
func (s *tokenSource) get(ctx context.Context) (*accessToken, error) {
	fetched := s.fetchGroup.DoChan("", func() (any, error) {
		current, err := s.cached()
		if err != nil {
			return nil, err
		}
		if current != nil {
			return current, nil
		}
		return s.fetchAndCache()
	})

	select {
	case r := <-fetched:
		current, _ := r.Val.(*accessToken)
		return current, r.Err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// fetchAndCache requests a token, and caches either the token or the provider's error.
func (s *tokenSource) fetchAndCache() (*accessToken, error) {
	fetched, err := s.fetch()

	s.mu.Lock()
	defer s.mu.Unlock()
	previous := s.current
	s.current = nil
	s.rejections = 0
	s.fetchErr = nil

	if err != nil {
		if _, gotNoResponse := errors.AsType[*url.Error](err); !gotNoResponse {
			s.fetchErr = err
			s.retryAt = retryTime(err, time.Now())
		}
		return nil, err
	}

	if previous.hasCountedDownToZero(fetched) {
		fetched.Expiry = time.Now()
	}
	s.current = &accessToken{Token: fetched, issuedAt: time.Now(), mask: mask.New([]string{fetched.AccessToken})}
	return s.current, nil
}

// fetch requests a token from the provider. It has its own timeout, because several attempts
// may be waiting for it.
func (s *tokenSource) fetch() (*oauth2.Token, error) {
	ctx, cancel := context.WithTimeoutCause(context.Background(), kind.DefaultTimeout, kind.ErrTimeout)
	defer cancel()

	client := &http.Client{
		Transport:     s,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	fetched, err := s.config.Token(context.WithValue(ctx, oauth2.HTTPClient, client))
	if err != nil {
		return nil, err
	}
	return fetched, sanitizeToken(fetched)
}

var errInvalidToken = errors.New(
	"token_url gave a token that cannot be sent in a header, because it is blank or has a control character")

// sanitizeToken trims a token and its type, and returns an error if the token is still invalid
// in a header. An invalid type is cleared, so that Bearer is used.
func sanitizeToken(t *oauth2.Token) error {
	t.AccessToken, t.TokenType = strings.TrimSpace(t.AccessToken), strings.TrimSpace(t.TokenType)
	if strings.ContainsFunc(t.TokenType, unicode.IsControl) {
		t.TokenType = ""
	}
	if t.AccessToken == "" || strings.ContainsFunc(t.AccessToken, unicode.IsControl) {
		return errInvalidToken
	}
	return nil
}

// retryTime returns when the provider may be asked again after a failure.
func retryTime(failure error, now time.Time) time.Time {
	var wait time.Duration
	providerErr, ok := errors.AsType[*oauth2.RetrieveError](failure)
	if ok && honoursRetryAfter(providerErr.Response.StatusCode) {
		wait, _ = parseRetryAfter(providerErr.Response.Header, now)
	}
	return now.Add(wait)
}

// cached returns the cached token if it is fresh. It returns the last error if it is too early
// to ask the provider again. If both results are nil, the caller should fetch a token.
func (s *tokenSource) cached() (*accessToken, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current != nil && s.current.isFresh() {
		return s.current, nil
	}
	if s.fetchErr == nil {
		return nil, nil
	}

	now := time.Now()
	mayRetry := !now.Before(s.retryAt) && s.fetchRetryLimiter.allow(fetchRetryInterval, tokenRequestBurst, now)
	if !mayRetry {
		return nil, s.fetchErr
	}
	return nil, nil
}

// describeBackoff returns a suffix for an attempt's status, which says why and until when no
// token is requested after an error. It returns "" if a request is allowed now.
func (s *tokenSource) describeBackoff(now time.Time) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	until, cause := s.retryAt, "token_url has sent Retry-After"
	if next := s.fetchRetryLimiter.nextAllowedAt(fetchRetryInterval, tokenRequestBurst); next.After(until) {
		until, cause = next, "many token requests have failed"
	}
	if s.fetchErr == nil || !until.After(now) {
		return ""
	}
	return noTokenUntil(until, cause)
}

// RoundTrip sends the library's request for a token through the guarded client.
//
// The library form-encodes the credentials in Basic authentication, as RFC 6749 requires. Many
// providers do not decode them, so refused credentials are tried again as they were written.
func (s *tokenSource) RoundTrip(r *http.Request) (*http.Response, error) {
	form, err := io.ReadAll(r.Body)
	if err = errors.Join(err, r.Body.Close()); err != nil {
		return nil, err
	}

	id, secret, usesBasicAuth := r.BasicAuth()
	sameWhenEncoded := id == s.config.ClientID && secret == s.config.ClientSecret
	if !usesBasicAuth || sameWhenEncoded {
		return s.post(r, form)
	}

	if !s.useRawCredentials.Load() {
		resp, err := s.post(r, form)
		if err != nil {
			return resp, err
		}
		if !isInvalidClientStatus(resp.StatusCode) {
			return resp, nil
		}
	}

	r = r.Clone(r.Context())
	r.SetBasicAuth(s.config.ClientID, s.config.ClientSecret)
	resp, err := s.post(r, form)
	if err != nil {
		return resp, err
	}
	s.useRawCredentials.Store(resp.StatusCode == http.StatusOK)
	return resp, nil
}

// isInvalidClientStatus reports whether providers use status to reject client credentials.
func isInvalidClientStatus(status int) bool {
	return status == http.StatusUnauthorized || status == http.StatusBadRequest
}

// post sends one token request with form as its body. It repairs the responses of providers
// that the library would not understand.
func (s *tokenSource) post(r *http.Request, form []byte) (*http.Response, error) {
	resp, err := s.client.do(r.Context(), func() *http.Request {
		clone := r.Clone(r.Context())
		clone.Body, clone.GetBody = io.NopCloser(bytes.NewReader(form)), nil
		return clone
	})
	if err != nil {
		return resp.Response, err
	}

	resp.Body = io.NopCloser(bytes.NewReader(normalizeExpiresIn(resp.body)))
	if json.Valid(resp.body) {
		// The library would parse a text/plain response as a form.
		resp.Header.Set("Content-Type", "application/json")
	}
	return resp.Response, nil
}

var nonIntegerExpiresIn = regexp.MustCompile(`"expires_in"\s*:\s*(?:""|"?(\d+)\.\d+"?)`)

// normalizeExpiresIn turns an empty or fractional expires_in into an integer, because the
// library rejects anything else.
func normalizeExpiresIn(body []byte) []byte {
	return nonIntegerExpiresIn.ReplaceAllFunc(body, func(match []byte) []byte {
		wholeSeconds := string(nonIntegerExpiresIn.FindSubmatch(match)[1])
		return []byte(`"expires_in":` + cmp.Or(wholeSeconds, "0"))
	})
}

// tokenFailure describes a failed request for a token. It is an outage, because no event can be
// sent.
func tokenFailure(err error) dispatch.Result {
	result := dispatch.Result{Verdict: dispatch.Outage, Status: "no OAuth2 token: "}
	if providerErr, ok := errors.AsType[*oauth2.RetrieveError](err); ok {
		result.Code, result.Response = providerErr.Response.StatusCode, string(providerErr.Body)
		result.Status += "token_url " + statusText(result.Code)
		result.Unauthorized = isInvalidClientStatus(result.Code)
	} else if errors.Is(err, kind.ErrTimeout) {
		result.Status += "token_url did not respond within the timeout"
	} else if urlErr, ok := errors.AsType[*url.Error](err); ok {
		result.Status += urlErr.Err.Error() // Leave out the URL, which may be secret.
	} else if errors.Is(err, errInvalidToken) {
		result.Status += err.Error()
	} else {
		result.Status += "token_url gave no usable response"
		result.Response = err.Error()
	}
	return result
}
