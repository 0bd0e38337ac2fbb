package webhook

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/network"
)

// httpClient makes requests to one server. It follows no redirect, and uses no proxy from
// the environment, because both would connect out of the guard's sight.
//
// It keeps its connections in a pool, and replaces the whole pool when a request gets no
// response or several fail in a row. The next request then resolves the name again, which
// finds the new server after a failover.
type httpClient struct {
	url    *url.URL
	proxy  *url.URL // nil for direct connections
	dialer *net.Dialer
	tls    func() (*tls.Config, error)
	// hangUpWithin is how long a new connection must stay open to show that a server is behind it.
	hangUpWithin time.Duration

	mu   sync.Mutex
	pool *pool // nil until the next request
}

// pool is one generation of connections. The client's mu guards its counters.
type pool struct {
	*http.Transport
	created  time.Time
	users    int // running requests
	failures int // responses other than 2xx in a row
}

const (
	// A pool is replaced after this many failures in a row, but only once it is a second old,
	// so that a receiver that refuses everything is not flooded with handshakes too.
	failuresPerPool = 3
	shortestPool    = time.Second
)

// unreachable is the error of a request that no server has seen.
type unreachable struct{ error }

func (u *unreachable) Error() string { return "no connection: " + u.error.Error() }

// newHTTPClient checks the URL of the setting key, and returns a client for it. Its errors
// do not quote a URL, which may be secret. The address rules judge the proxy if there is
// one, because only the proxy resolves the server's name.
func newHTTPClient(key, address, proxy string, n network.Network) (*httpClient, error) {
	u, err := url.Parse(address)
	switch {
	case err != nil:
		return nil, kind.Wrong(key, "not a URL")
	case u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "":
		return nil, kind.Wrong(key, "not an http or https URL; begin it with https://, or http:// on this machine")
	case !network.HasValidPort(u):
		return nil, kind.Wrong(key, "the port must be 1 to 65535")
	case u.User != nil:
		return nil, kind.Wrong(key, "user and password are not allowed in the URL; remove them, and write headers: {Authorization: env:NAME}")
	}
	c := &httpClient{url: u, tls: n.TLSConfig, hangUpWithin: 500 * time.Millisecond}
	peer := u
	if proxy != "" {
		key = "proxy"
		if peer, err = url.Parse(proxy); err != nil || !slices.Contains([]string{"http", "https", "socks5"}, peer.Scheme) || peer.Hostname() == "" || !network.HasValidPort(peer) {
			return nil, kind.Wrong(key, "not a proxy URL; write it like http://proxy.corp:3128, or begin it with https:// or socks5://")
		}
		// After a bare / ? or # in the password, a part of the credentials is read as the host.
		if peer.Path != "" && peer.Path != "/" || peer.RawQuery != "" || peer.Fragment != "" {
			return nil, kind.Wrong(key, "a proxy URL ends after the port; percent-encode special characters in the password, such as %%2F for /")
		}
		c.proxy = peer
	}
	g := n.Guard(peer.Hostname(), peer.Scheme != "https")
	if err := g.Precheck(); err != nil {
		return nil, kind.Wrong(key, "%v", err)
	}
	c.dialer = g.Dialer()
	return c, nil
}

// do sends a request, and returns the response with the beginning of its body.
//
// It calls build a second time only if a connection from the pool turns out to be closed,
// which happens whenever a server drops an idle one. The second request uses a new pool.
func (c *httpClient) do(ctx context.Context, build func() *http.Request) (*http.Response, []byte, error) {
	resp, body, reused, err := c.once(ctx, build())
	if err != nil && reused && ctx.Err() == nil {
		resp, body, _, err = c.once(ctx, build())
	}
	if _, down := errors.AsType[*unreachable](err); err != nil && !down && ctx.Err() == nil && c.proxy == nil {
		if cause := c.hangsUp(ctx); cause != nil {
			err = &unreachable{cause}
		}
	}
	return resp, body, err
}

// once sends exactly one request. The request has no GetBody, so the transport cannot repeat it.
func (c *httpClient) once(ctx context.Context, r *http.Request) (resp *http.Response, body []byte, reused bool, err error) {
	var connected, old atomic.Bool
	trace := &httptrace.ClientTrace{
		GetConn: func(string) { connected.Store(false); old.Store(false) },
		GotConn: func(info httptrace.GotConnInfo) { connected.Store(true); old.Store(info.Reused) },
	}
	p, err := c.acquire()
	if err != nil {
		return nil, nil, false, &unreachable{err}
	}
	resp, err = p.RoundTrip(r.WithContext(httptrace.WithClientTrace(ctx, trace)))
	if err != nil {
		c.release(p, true, false)
		if err = network.PlainError(cmp.Or(context.Cause(ctx), err)); !connected.Load() {
			err = &unreachable{err}
		}
		return nil, nil, old.Load(), err
	}
	body, err = io.ReadAll(io.LimitReader(resp.Body, kind.ReadBytes)) // the status counts even if the body is cut off
	_ = resp.Body.Close()
	c.release(p, err != nil, resp.StatusCode/100 == 2)
	return resp, body, false, nil
}

// acquire returns the current pool. The caller must release it.
func (c *httpClient) acquire() (*pool, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pool == nil {
		config, err := c.tls()
		if err != nil {
			return nil, err
		}
		c.pool = &pool{created: time.Now(), Transport: &http.Transport{
			Proxy: http.ProxyURL(c.proxy), DialContext: c.dialer.DialContext, TLSClientConfig: config, TLSHandshakeTimeout: network.ConnectTimeout, ForceAttemptHTTP2: true, DisableCompression: true,
			MaxIdleConnsPerHost: kind.MaxConcurrency, IdleConnTimeout: time.Minute, MaxResponseHeaderBytes: kind.ReadBytes}}
		if c.proxy != nil && c.proxy.Scheme == "https" { // the transport would offer HTTP/2 to the proxy, and then send CONNECT in HTTP/1.1
			c.pool.DialTLSContext = (&tls.Dialer{NetDialer: c.dialer, Config: config.Clone()}).DialContext
		}
	}
	c.pool.users++
	return c.pool, nil
}

// release records how a request ended. It closes a replaced pool after its last request.
func (c *httpClient) release(p *pool, broken, succeeded bool) {
	c.mu.Lock()
	p.users--
	if p.failures++; succeeded {
		p.failures = 0
	}
	if c.pool == p && (broken || p.failures >= failuresPerPool && time.Since(p.created) >= shortestPool) {
		c.pool = nil
	}
	unused := c.pool != p && p.users == 0
	c.mu.Unlock()
	if unused {
		p.CloseIdleConnections()
	}
}

// close closes the connections. No request is running.
func (c *httpClient) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pool != nil {
		c.pool.CloseIdleConnections()
	}
}

// hangsUp returns an error if the server closes a new connection before it has received a request.
//
// A request that ends without a response has two possible causes. The event may crash the
// receiver, which must count as an attempt. Or the server drops every connection, as a port
// forwarder without a back end does, or a TLS 1.3 server that wants a client certificate.
// That is an outage. A connection that sends nothing tells the two apart.
func (c *httpClient) hangsUp(ctx context.Context) error {
	port := map[string]string{"http": "80", "https": "443"}[c.url.Scheme]
	conn, err := c.dialer.DialContext(ctx, "tcp", net.JoinHostPort(c.url.Hostname(), cmp.Or(c.url.Port(), port)))
	if errors.Is(err, syscall.ECONNRESET) {
		return errHangsUp
	}
	if err != nil {
		return nil // the server accepted the request and is gone now, perhaps because of the event
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(c.hangUpWithin)) // if this fails, so does the read
	if c.url.Scheme == "https" {
		config, err := c.tls()
		if err != nil {
			return err
		}
		config.ServerName = c.url.Hostname()
		secure := tls.Client(conn, config)
		if secure.HandshakeContext(ctx) != nil {
			return nil // the next request will report this as an outage
		}
		conn = secure
		_ = conn.SetDeadline(time.Now().Add(c.hangUpWithin))
	}
	_, err = conn.Read(make([]byte, 1))
	if err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		return nil
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "remote error" { // a TLS alert
		return op.Err
	}
	return errHangsUp
}

var errHangsUp = errors.New("the server closes every connection before it reads a request")
