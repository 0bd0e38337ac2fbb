package deliver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"net/url"
	"strconv"
	"sync/atomic"
	"time"

	"outlog/consumer"
	"outlog/internal/observe"
)

// WebhookOptions describes a webhook. URL and Secrets are required.
type WebhookOptions struct {
	URL *url.URL // http or https
	// Secrets sign each request, all of them.
	Secrets []Secret
	// Headers are sent with each request.
	Headers http.Header
	// Allow lists local addresses that a public name may resolve to.
	Allow []netip.Prefix
	// Connections are kept open for the next request.
	Connections int
}

// Webhook posts events to a URL.
type Webhook struct {
	o      WebhookOptions
	client *http.Client
}

const (
	// connectTimeout bounds how long an attempt waits for a connection.
	connectTimeout = 10 * time.Second
	// keptBytes is how much of an answer is kept with the attempt.
	keptBytes = 1 << 10
	// readBytes is how much of an answer is read, so that its connection can be
	// used again.
	readBytes = 64 << 10
	// maxRetryAfter bounds what an answer can ask for.
	maxRetryAfter = 24 * time.Hour
)

// ErrGone is returned when the receiver no longer wants events (410): the caller
// should pause the target.
var ErrGone = errors.New("the other side wants no events any more (410 Gone)")

// CheckWebhook says what is wrong with a URL, as far as that is clear before its name
// is looked up.
func CheckWebhook(u *url.URL, allow []netip.Prefix) error {
	host := u.Hostname()
	port, err := strconv.ParseUint(u.Port(), 10, 16)
	switch {
	case u.Scheme != "http" && u.Scheme != "https" || host == "":
		return errors.New("not an http or https URL; begin it with https://, or http:// on this machine")
	case u.Port() != "" && (err != nil || port == 0):
		return errors.New("the port must be 1 to 65535")
	case u.User != nil:
		return errors.New("user and password do not belong into the URL, which is shown: write headers: {Authorization: env:NAME}")
	case u.Scheme == "https":
		return nil
	}
	g := newGuard(host, true, allow)
	if g.typed.IsValid() {
		return g.check(g.typed)
	}
	if !g.local && len(allow) == 0 {
		return errPlain
	}
	return nil
}

// NewWebhook returns a webhook. It does no I/O.
func NewWebhook(o WebhookOptions) *Webhook {
	g := newGuard(o.URL.Hostname(), o.URL.Scheme == "http", o.Allow)
	dialer := &net.Dialer{Timeout: connectTimeout, Control: g.control}
	return &Webhook{o: o, client: &http.Client{
		// A proxy would do the connecting, out of the guard's sight.
		Transport: &http.Transport{DialContext: dialer.DialContext, TLSHandshakeTimeout: connectTimeout, ForceAttemptHTTP2: true, DisableCompression: true,
			MaxIdleConnsPerHost: o.Connections, IdleConnTimeout: time.Minute, MaxResponseHeaderBytes: 64 << 10},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
}

// Close closes the connections that are kept open.
func (w *Webhook) Close() { w.client.CloseIdleConnections() }

// Send posts one event. Its error tells the consumer what to do:
//
//   - no connection: an outage, which is not the event's fault;
//   - 410: ErrGone;
//   - 429 or 503 with Retry-After: later, without counting the attempt;
//   - any other answer except 2xx, or no answer: the attempt has failed.
//
// The first line of an error never contains the receiver's answer.
func (w *Webhook) Send(ctx context.Context, e Event) error {
	var connected atomic.Bool // the transport may try a second connection
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { connected.Store(false) },
		GotConn: func(httptrace.GotConnInfo) { connected.Store(true) },
	})
	resp, err := w.client.Do(w.request(ctx, e, time.Now()))
	if err != nil {
		if u, ok := errors.AsType[*url.Error](err); ok {
			err = u.Err // without the URL, which may hold a token
		}
		if !connected.Load() {
			return consumer.Outage(fmt.Errorf("no connection: %w", err))
		}
		return fmt.Errorf("no answer: %w", err)
	}
	defer resp.Body.Close()
	answer, _ := io.ReadAll(io.LimitReader(resp.Body, readBytes)) // the status is what counts
	return judge(resp, answer[:min(len(answer), keptBytes)])
}

// request signs an event as it is sent now.
func (w *Webhook) request(ctx context.Context, e Event, now time.Time) *http.Request {
	r := (&http.Request{Method: http.MethodPost, URL: w.o.URL, Host: w.o.URL.Host, Header: w.o.Headers.Clone(),
		Body: io.NopCloser(bytes.NewReader(e.Body)), ContentLength: int64(len(e.Body)),
		GetBody: func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(e.Body)), nil }}).WithContext(ctx)
	if r.Header == nil {
		r.Header = http.Header{}
	}
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("User-Agent", "outlog")
	r.Header.Set("Webhook-Id", e.ID)
	r.Header.Set("Webhook-Timestamp", strconv.FormatInt(now.Unix(), 10))
	r.Header.Set("Webhook-Signature", sign(w.o.Secrets, e.ID, now, e.Body))
	if parent := observe.Traceparent(ctx); parent != "" {
		r.Header.Set(observe.TraceHeader, parent)
	}
	// Tells the transport that a request may be repeated on a new connection when the
	// server has just closed an old one. It is not sent.
	r.Header["Idempotency-Key"] = nil
	return r
}

// judge converts an answer to an error, nil for 2xx.
func judge(resp *http.Response, answer []byte) error {
	if resp.StatusCode/100 == 2 {
		return nil
	}
	err := fmt.Errorf("answered %d %s", resp.StatusCode, http.StatusText(resp.StatusCode))
	if resp.StatusCode/100 == 3 {
		err = fmt.Errorf("%w; redirects are not followed, so the target needs the new URL", err)
	}
	if len(answer) > 0 {
		err = fmt.Errorf("%w\n%s", err, answer)
	}
	switch resp.StatusCode {
	case http.StatusGone:
		return fmt.Errorf("%w: %w", ErrGone, err)
	case http.StatusTooManyRequests, http.StatusServiceUnavailable:
		if after, ok := retryAfter(resp.Header.Get("Retry-After"), time.Now()); ok {
			return consumer.Later(err, after)
		}
	}
	return err
}

// retryAfter reads the header of that name: seconds, or a time.
func retryAfter(value string, now time.Time) (time.Duration, bool) {
	if n, err := strconv.ParseUint(value, 10, 31); err == nil {
		return min(time.Duration(n)*time.Second, maxRetryAfter), true
	}
	at, err := http.ParseTime(value)
	return min(max(at.Sub(now), 0), maxRetryAfter), err == nil
}
