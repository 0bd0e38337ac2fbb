// Package webhook is the kind of target that posts signed events to a URL.
package webhook

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"outlog/internal/base/observe"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/mask"
	"outlog/internal/deliver/network"
	"outlog/internal/engine/dispatch"
)

// Webhook posts each event to a URL, signed as Standard Webhooks specifies.
type Webhook struct {
	URL string // http or https
	// Secrets sign each request, all of them. Without any, outlog generates one and keeps it
	// in the data directory.
	Secrets []string
	// Headers are sent with each request.
	Headers map[string]string
	// Proxy is the URL of an HTTP or SOCKS5 proxy. Proxies from the environment are never used.
	Proxy  string
	OAuth2 OAuth2
	network.Network
}

// Describe implements kind.Target. It leaves out the path and the query, which often hold a token.
func (w *Webhook) Describe(string) kind.Description {
	d := kind.Description{Kind: "webhook", Text: "webhook"}
	if u, err := url.Parse(w.URL); err == nil {
		d.Host, d.Text = u.Host, "webhook at "+u.Scheme+"://"+u.Host
	}
	return d
}

// Check implements kind.Target.
func (w *Webhook) Check() error {
	_, err := w.parse()
	return err
}

// Open implements kind.Target.
func (w *Webhook) Open(env kind.Env) (kind.Sender, error) {
	h, err := w.parse()
	if err == nil && len(h.keys) == 0 {
		h.keys = make([]Secret, 1)
		h.keys[0], err = MadeSecret(env.Dir, env.Name)
	}
	if err != nil {
		return nil, err
	}
	return h, nil
}

// SigningSecret implements Signer.
func (w *Webhook) SigningSecret(env kind.Env) (Secret, error) {
	if len(w.Secrets) > 0 {
		return ParseSecret(w.Secrets[0])
	}
	return MadeSecret(env.Dir, env.Name)
}

// Signer is a Target that signs what it sends.
type Signer interface {
	// SigningSecret returns the secret that a receiver needs to verify the signatures.
	SigningSecret(env kind.Env) (Secret, error)
}

// hook is the sender of a Webhook.
type hook struct {
	keys   []Secret
	header http.Header
	client *httpClient
	tokens *tokens // nil without OAuth2
}

// parse checks the settings and converts them.
func (w *Webhook) parse() (*hook, error) {
	h := &hook{}
	var errClient, errHeaders, errTokens error
	h.tokens, errTokens = w.OAuth2.open(w.Proxy, w.Network)
	h.client, errClient = newHTTPClient("webhook", w.URL, w.Proxy, w.Network)
	h.header, errHeaders = parseHeaders(w.Headers)
	errs := []error{w.Network.Check(), errClient, errHeaders, errTokens}
	if h.tokens != nil && h.header["Authorization"] != nil {
		errs = append(errs, kind.Wrong("headers.Authorization", "OAuth2 sets this header; remove it, or remove token_url"))
	}
	if errClient == nil && h.client.url.Scheme == "http" && w.Proxy == "" && h.tokens == nil {
		errs = append(errs, w.Network.WithoutTLS())
	}
	for i, text := range w.Secrets {
		key, err := ParseSecret(text)
		if err != nil {
			errs = append(errs, kind.Wrong("secrets", "secret %d is %v", i+1, err))
		}
		h.keys = append(h.keys, key)
	}
	return h, errors.Join(errs...)
}

// reservedHeaders are set by outlog or by the HTTP protocol, so a configured value would
// have no effect or would break the request.
var reservedHeaders = []string{"Webhook-Id", "Webhook-Timestamp", "Webhook-Signature", "Content-Length", "Transfer-Encoding", "Trailer", "Connection", "Proxy-Connection", "Keep-Alive", "Upgrade"}

var (
	headerName = regexp.MustCompile(`^[A-Za-z0-9_-]+$`)
	hostHeader = regexp.MustCompile(`^[A-Za-z0-9_.:\[\]-]+$`)
)

// parseHeaders returns the configured headers, and a default User-Agent.
func parseHeaders(given map[string]string) (http.Header, error) {
	header := http.Header{}
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(given)) {
		key, value := http.CanonicalHeaderKey(name), given[name]
		switch {
		case !headerName.MatchString(name) || strings.ContainsFunc(value, unicode.IsControl):
			errs = append(errs, kind.Wrong("headers."+name, "not a header that can be sent; a name has letters, digits and hyphens, and a value is one line"))
		case slices.Contains(reservedHeaders, key):
			errs = append(errs, kind.Wrong("headers."+name, "outlog sets this header itself; remove it"))
		case header[key] != nil:
			errs = append(errs, kind.Wrong("headers."+name, "this header is listed twice; remove one"))
		case key == "Host" && !hostHeader.MatchString(value):
			errs = append(errs, kind.Wrong("headers."+name, "not a host name; write the name alone, such as crm.example"))
		}
		header[key] = []string{value}
	}
	if header["User-Agent"] == nil {
		header.Set("User-Agent", "outlog")
	}
	return header, errors.Join(errs...)
}

// IsSecretHeader reports whether the name of a header suggests that its value is a secret.
func IsSecretHeader(name string) bool {
	name = strings.ToLower(name)
	return slices.ContainsFunc([]string{"authorization", "cookie", "token", "key", "secret", "password"}, func(part string) bool { return strings.Contains(name, part) })
}

// Secrets implements kind.Confidential.
func (h *hook) Secrets() []string {
	list := mask.URLTokens(h.client.url, mask.ShortestToken)
	if h.tokens != nil {
		list = append(list, h.tokens.config.ClientSecret)
	}
	if proxy := h.client.proxy; proxy != nil {
		password, _ := proxy.User.Password()
		list = append(list, password)
	}
	for _, key := range h.keys {
		list = append(list, key.Reveal())
	}
	for name := range h.header {
		if IsSecretHeader(name) {
			list = append(list, h.header.Get(name))
		}
	}
	return list
}

// Close implements kind.Sender.
func (h *hook) Close() {
	h.client.close()
	if h.tokens != nil {
		h.tokens.client.close()
	}
}

// Send implements kind.Sender.
func (h *hook) Send(ctx context.Context, e kind.Event) dispatch.Result {
	if h.tokens == nil {
		return h.post(ctx, e, "")
	}
	return h.tokens.authorized(ctx, func(authorization string) dispatch.Result { return h.post(ctx, e, authorization) })
}

// post sends an event. authorization replaces the header of that name, unless it is empty.
func (h *hook) post(ctx context.Context, e kind.Event, authorization string) dispatch.Result {
	resp, body, err := h.client.do(ctx, func() *http.Request {
		r := h.request(ctx, e, time.Now())
		if authorization != "" {
			r.Header.Set("Authorization", authorization)
		}
		return r
	})
	if down, ok := errors.AsType[*unreachable](err); ok {
		return dispatch.Result{Verdict: dispatch.Outage, Status: down.Error()}
	}
	if err != nil {
		return dispatch.Result{Status: "no answer: " + err.Error()}
	}
	return judge(resp, body, time.Now())
}

// request returns the signed request for an event.
func (h *hook) request(ctx context.Context, e kind.Event, now time.Time) *http.Request {
	r := &http.Request{Method: http.MethodPost, URL: h.client.url, Host: cmp.Or(h.header.Get("Host"), h.client.url.Host), Header: h.header.Clone(), Body: http.NoBody}
	if len(e.Body) > 0 {
		r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(e.Body)), int64(len(e.Body))
	}
	if r.Header["Content-Type"] == nil {
		r.Header.Set("Content-Type", e.ContentType())
	}
	r.Header.Set("Webhook-Id", e.ID)
	r.Header.Set("Webhook-Timestamp", strconv.FormatInt(now.Unix(), 10))
	r.Header.Set("Webhook-Signature", sign(h.keys, e.ID, now, e.Body))
	if parent := observe.Traceparent(ctx); parent != "" && r.Header.Get(observe.TraceHeader) == "" {
		r.Header.Set(observe.TraceHeader, parent)
	}
	return r
}

// judge converts a response to a result.
func judge(resp *http.Response, body []byte, now time.Time) dispatch.Result {
	code := resp.StatusCode
	r := dispatch.Result{Code: code, Answer: string(body), Status: strings.TrimSpace(fmt.Sprintf("answered %d %s", code, http.StatusText(code))), Unauthorized: code == http.StatusUnauthorized}
	switch {
	case code/100 == 2:
		r.Verdict = dispatch.Delivered
	case code/100 == 3:
		r.Status += "; redirects are not followed, so the target needs the new URL"
	case code == http.StatusGone:
		r.Verdict = dispatch.Gone
	case code == http.StatusTooManyRequests, code == http.StatusServiceUnavailable:
		if after, ok := retryAfter(resp.Header, now); ok {
			r.Verdict, r.After = dispatch.Throttled, after
		}
	}
	r.Busy = code == http.StatusTooManyRequests || code >= http.StatusBadGateway && code <= http.StatusGatewayTimeout
	return r
}

// maxRetryAfter limits the delay that Retry-After can ask for.
const maxRetryAfter = 24 * time.Hour

var decimal = regexp.MustCompile(`^\d+(\.\d+)?$`)

// retryAfter reads the Retry-After header, which holds seconds or a date. A date is compared
// with the response's own Date, because the two clocks may differ.
func retryAfter(header http.Header, now time.Time) (time.Duration, bool) {
	value := strings.TrimSpace(header.Get("Retry-After"))
	var seconds float64
	if decimal.MatchString(value) {
		seconds, _ = strconv.ParseFloat(value, 64) // a number that is too large becomes infinity
	} else if at, err := http.ParseTime(value); err == nil {
		if date, err := http.ParseTime(header.Get("Date")); err == nil {
			now = date
		}
		seconds = at.Sub(now).Seconds()
	} else {
		return 0, false
	}
	return time.Duration(math.Ceil(min(max(seconds, kind.MinRetryAfter.Seconds()), maxRetryAfter.Seconds()))) * time.Second, true
}
