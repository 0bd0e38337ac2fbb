// Package webhook is the kind of target that sends signed events to a URL.
package webhook

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	"unicode"

	"outlog/internal/base/observe"
	"outlog/internal/base/typepattern"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/mask"
	"outlog/internal/deliver/network"
	"outlog/internal/deliver/placeholder"
	"outlog/internal/engine/dispatch"
)

// Webhook sends each event to a URL, signed as Standard Webhooks specifies.
type Webhook struct {
	// URL has the scheme http or https. Its path and query may have placeholders.
	URL string
	// URLs maps event type patterns to URLs, and overrides URL. All must have the same origin.
	URLs map[string]string
	// URLSecrets has the parts of the URLs that come from environment variables and secret files.
	Hidden []string
	// Slashes says what happens to a slash in a placeholder's value in the path. If it is empty,
	// the slash is encoded, and Warnings asks the user to choose.
	Slashes string
	// Methods maps patterns of event types to methods. An event that matches none is sent with POST.
	Methods map[string]string

	// Success is a jq expression over a response, which says whether the event is delivered.
	Success string
	// Outcomes maps statuses, and classes such as 4xx, to outcomes such as "later". Outcome is a jq
	// expression that yields an outcome. A target has at most one of Success, Outcomes and Outcome.
	Outcomes map[string]string
	Outcome  string

	// Secrets are the signing secrets. Each request is signed with all of them. If there are none,
	// outlog generates one and keeps it in the data directory.
	Secrets []string
	// Headers are sent with each request. Their values may have placeholders.
	Headers map[string]string
	// Proxy is the URL of an HTTP or SOCKS5 proxy. Proxies from the environment are never used.
	Proxy  string
	OAuth2 OAuth2
	network.Network
}

// Values of Webhook.Slashes.
const (
	EncodeSlashes = "encode"
	RefuseSlashes = "refuse"
)

// urls returns the URLs by pattern of event types. There is at least one.
func (w *Webhook) urls() map[string]string {
	if len(w.URLs) > 0 {
		return w.URLs
	}
	return map[string]string{AnyType: w.URL}
}

// urlKey returns the key of the setting that has the URL for a pattern.
func (w *Webhook) urlKey(pattern string) string {
	if len(w.URLs) > 0 {
		return "webhook." + pattern
	}
	return "webhook"
}

// Describe implements kind.Target. It leaves out the path and the query, which often hold a token.
func (w *Webhook) Describe(string) kind.Description {
	d := kind.Description{Kind: "webhook", Text: "webhook"}
	anyURL := slices.Min(slices.Collect(maps.Values(w.urls())))
	if u, err := url.Parse(schemeAndHost.FindString(anyURL)); err == nil && u.Host != "" {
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
	if err != nil {
		return nil, err
	}

	if len(h.keys) == 0 {
		secret, err := madeSecretIn(env)
		if err != nil {
			return nil, err
		}
		h.keys = []Secret{secret}
	}
	return h, nil
}

// Placeholders implements kind.Templated.
func (w *Webhook) Placeholders() (byType map[string][]string, varying string) {
	byType = map[string][]string{}
	for pattern, text := range w.urls() {
		byType[pattern] = placeholder.Parse(text).Names
		if byType[pattern] != nil {
			varying = "the placeholders from the URL"
		}
	}

	// Headers are sent with events of every type.
	for _, name := range slices.Sorted(maps.Keys(w.Headers)) {
		found := placeholder.Parse(w.Headers[name]).Names
		if found != nil {
			varying = "the placeholders from the header " + name
		}
		for pattern := range byType {
			byType[pattern] = append(byType[pattern], found...)
		}
	}
	return byType, varying
}

// sender sends the requests of a Webhook.
type hook struct {
	addresses  typepattern.Table[address]
	urlSecrets []string
	slashes    string
	methods    typepattern.Table[string]
	headers    map[string]placeholder.Template // The key is the canonical header name.
	judge      judge
	keys       []Secret
	client     *httpClient
	tokens     *tokens // It is nil without OAuth2.

	routine atomic.Bool
}

// newSender validates the settings and returns a sender for them. It joins the errors of all
// invalid settings.
func (w *Webhook) parse() (*hook, error) {
	h := &hook{slashes: w.Slashes}

	errClient := h.parseURLs(w)
	var errMethods, errHeaders, errJudge, errTokens error
	h.methods, errMethods = parseMethods(w.Methods)
	h.headers, errHeaders = parseHeaders(w.Headers)
	h.tokens, errTokens = w.OAuth2.open(w.Proxy, w.Network)
	h.judge, errJudge = w.parseJudge()

	hasClient := errClient == nil
	if hasClient && h.judge.readsBody() {
		h.client.maxBody = maxJudgedBody + 1 // The extra byte reveals a body that is too large.
	}

	errs := []error{w.Network.Check(), errClient, errMethods, errHeaders, errJudge, errTokens}
	if _, given := h.headers["Authorization"]; given && h.tokens != nil {
		errs = append(errs, kind.Wrong("headers.Authorization",
			"OAuth2 sets this header; remove it, or remove token_url"))
	}
	neverUsesTLS := hasClient && h.client.url.Scheme == "http" && w.Proxy == "" && h.tokens == nil
	if neverUsesTLS {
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

// parseURLs sets the sender's URL templates, and creates the HTTP client that all of them share.
func (h *hook) parseURLs(w *Webhook) error {
	urls := w.urls()
	addresses := map[string]address{}
	for _, pattern := range slices.Sorted(maps.Keys(urls)) {
		key := w.urlKey(pattern)
		a, plain, err := parseAddress(key, urls[pattern], hiddenWordsOf(w.Hidden))
		if err != nil {
			return err
		}
		client, err := newHTTPClient(key, plain, w.Proxy, w.Network)
		if err != nil {
			return err
		}

		if h.client == nil {
			h.client = client
		}
		isSameOrigin := client.url.Scheme == h.client.url.Scheme && strings.EqualFold(client.url.Host, h.client.url.Host)
		if !isSameOrigin {
			return kind.Wrong(key,
				"all URLs of a target must have the same scheme, host and port; add a target for another server")
		}

		addresses[pattern] = a
		h.urlSecrets = slices.Concat(h.urlSecrets, mask.URLTokens(client.url, mask.ShortestToken), a.secrets)
	}
	h.addresses = typepattern.NewTable(addresses)
	return nil
}

// reservedHeaders are set by outlog or by the HTTP protocol, so a configured value would
// have no effect or would break the request.
var reservedHeaders = []string{
	"Webhook-Id", "Webhook-Timestamp", "Webhook-Signature",
	"Content-Length", "Transfer-Encoding", "Trailer", "Connection", "Proxy-Connection", "Keep-Alive", "Upgrade",
}

var (
	headerName = regexp.MustCompile(`^[A-Za-z0-9_-]+$`)
	hostHeader = regexp.MustCompile(`^[A-Za-z0-9_.:\[\]-]+$`)
)

// parseHeaders returns the configured headers, and a default User-Agent.
func parseHeaders(given map[string]string) (map[string]placeholder.Template, error) {
	header := map[string]placeholder.Template{}
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(given)) {
		key, value := http.CanonicalHeaderKey(name), given[name]
		_, isDuplicate := header[key]

		var problem string
		switch {
		case !headerName.MatchString(name) || strings.ContainsFunc(value, unicode.IsControl):
			problem = "not a header that can be sent; a name has letters, digits and hyphens, and a value is one line"
		case slices.Contains(reservedHeaders, key):
			problem = "outlog sets this header itself; remove it"
		case isDuplicate:
			problem = "this header is listed twice; remove one"
		case key == "Host" && !hostHeader.MatchString(value):
			problem = "not a host name; write the name alone, such as crm.example"
		}
		if problem != "" {
			errs = append(errs, kind.Wrong("headers."+name, "%s", problem))
		}
		header[key] = placeholder.Parse(value)
	}

	if _, ok := header["User-Agent"]; !ok {
		header["User-Agent"] = placeholder.Parse("outlog")
	}
	return header, errors.Join(errs...)
}

// IsSecretHeader reports whether the name of a header suggests that its value is a secret.
func IsSecretHeader(name string) bool {
	name = strings.ToLower(name)
	keywords := []string{"authorization", "cookie", "token", "key", "secret", "password"}
	return slices.ContainsFunc(keywords, func(keyword string) bool { return strings.Contains(name, keyword) })
}

// Secrets implements kind.Confidential.
func (h *hook) Secrets() []string {
	list := slices.Concat(h.urlSecrets, h.client.Secrets())
	if h.tokens != nil {
		list = append(list, h.tokens.config.ClientSecret)
	}
	for _, key := range h.keys {
		list = append(list, key.Reveal())
	}

	// In a header with placeholders, only the parts that come from variables are secret.
	for name, value := range h.headers {
		if IsSecretHeader(name) && value.Names == nil {
			list = append(list, value.Texts[0])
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

// DropCredentials implements kind.Caching.
func (h *hook) DropCredentials() {
	h.client.reconnect()
	if h.tokens != nil {
		h.tokens.reset()
	}
}

// RouteOf implements kind.Routed.
func (h *hook) RouteOf(eventType string) string {
	to, _ := h.addresses.Lookup(eventType)
	return h.methodOf(eventType) + " " + to.text
}

// Send implements kind.Sender.
func (h *hook) Send(ctx context.Context, e kind.Event) (r dispatch.Result) {
	to, found := h.addresses.Lookup(e.Type)
	if !found {
		return dispatch.Result{
			Verdict: dispatch.Dead,
			Status:  "webhook has no URL for the event's type; add an entry for it, or leave it out of types",
		}
	}
	u, shown, err := to.fill(e, h.slashes)
	if err != nil {
		return kind.Unfilled(err)
	}

	method := h.methodOf(e.Type)
	if method == http.MethodDelete && string(e.Body) == "null" {
		e.Body = nil
	}

	send := func(authorization string) dispatch.Result {
		r := h.call(ctx, method, to, func() *http.Request {
			return h.request(ctx, method, u, e, authorization)
		})
		r.Request = method + " " + shown
		return r
	}
	if h.tokens == nil {
		return send("")
	}
	return h.tokens.authorized(ctx, e.Attempts == 0, send)
}

// roundTrip sends the request that newRequest builds, and classifies the response.
func (h *hook) call(
	ctx context.Context, method string, to address, build func() *http.Request,
) dispatch.Result {
	resp, err := h.client.do(ctx, build)
	if down, ok := errors.AsType[*unreachable](err); ok {
		return dispatch.Result{Verdict: dispatch.Outage, Status: down.Error()}
	}
	if err != nil {
		return dispatch.Result{Status: "no answer: " + err.Error()}
	}

	x := exchange{
		response:       resp,
		method:         method,
		hasPlaceholder: to.hasPlaceholder,
		routine:        h.routine.Load(),
	}
	m := h.judge.decide(x)
	if m.outcome == dispatch.Delivered {
		_, has := retryAfter(x.Header, time.Now())
		h.routine.Store(has)
	}
	return m.result(x)
}

// newSignedRequest returns the request for an event. If authorization is not empty, it becomes
// the Authorization header.
func (h *hook) request(
	ctx context.Context, method string, u *url.URL, e kind.Event, authorization string,
) *http.Request {
	r := &http.Request{
		Method:        method,
		URL:           u,
		Header:        http.Header{},
		Body:          io.NopCloser(bytes.NewReader(e.Body)),
		ContentLength: int64(len(e.Body)),
	}
	if len(e.Body) == 0 {
		r.Body = http.NoBody
	}
	if len(e.Body) > 0 || method != http.MethodDelete {
		r.Header.Set("Content-Type", e.ContentType())
	}

	h.setHeaders(r, e)
	if authorization != "" {
		r.Header.Set("Authorization", authorization)
	}

	now := time.Now()
	r.Header.Set("Webhook-Id", e.ID)
	r.Header.Set("Webhook-Timestamp", strconv.FormatInt(now.Unix(), 10))
	r.Header.Set("Webhook-Signature", sign(h.keys, e.ID, now, e.Body))

	if parent := observe.Traceparent(ctx); parent != "" && r.Header.Get(observe.TraceHeader) == "" {
		r.Header.Set(observe.TraceHeader, parent)
	}
	return r
}

// setHeaders adds the configured headers to a request.
func (h *hook) setHeaders(r *http.Request, e kind.Event) {
	for name, value := range h.headers {
		r.Header[name] = []string{value.Fill(e, placeholder.Header)}
	}
	r.Host = cmp.Or(r.Header.Get("Host"), r.URL.Host)
}
