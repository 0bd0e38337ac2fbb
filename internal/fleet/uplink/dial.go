package uplink

import (
	"bufio"
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"

	"outlog/internal/engine/natsconn"
)

// Dial opens a connection that is closed when ctx ends. A WebSocket connection goes through the
// proxy of HTTPS_PROXY, which the client library ignores.
func (l *Line) Dial(ctx context.Context, host string, webSocket bool) (conn net.Conn, err error) {
	if l.hub != nil {
		if conn, err = l.hub.server.InProcessConn(); err != nil {
			return nil, err
		}
		return natsconn.CloseWithContext(ctx, conn), nil
	}

	proxy := l.proxy
	if webSocket && proxy == nil {
		proxy, err = http.ProxyFromEnvironment(&http.Request{URL: &url.URL{Scheme: "https", Host: host}})
		if err != nil {
			// The original error would reveal the proxy's password.
			return nil, errors.New("HTTPS_PROXY is not a URL; write http://host:port")
		}
	}

	if proxy == nil {
		return dialTCP(ctx, host)
	}
	if proxy.Scheme != "http" {
		return nil, fmt.Errorf("HTTPS_PROXY has the scheme %s, and only http:// is supported", proxy.Scheme)
	}

	conn, err = dialThroughProxy(ctx, proxy, host)
	if err != nil {
		return nil, fmt.Errorf("proxy %s: %w", proxy.Host, err)
	}
	return conn, nil
}

func dialThroughProxy(ctx context.Context, proxy *url.URL, host string) (net.Conn, error) {
	conn, err := dialTCP(ctx, net.JoinHostPort(proxy.Hostname(), cmp.Or(proxy.Port(), "80")))
	if err != nil {
		return nil, err
	}

	if err := openTunnel(conn, host, proxy.User); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return conn, nil
}

// dialTCP opens a TCP connection without keep-alive probes, which would cost a site more
// traffic than all its requests.
func dialTCP(ctx context.Context, host string) (net.Conn, error) {
	return natsconn.DialTCP(ctx, &net.Dialer{Timeout: dialTimeout, KeepAlive: -1}, host)
}

// openTunnel asks the HTTP proxy on conn to connect it to host. user may be nil.
func openTunnel(conn net.Conn, host string, user *url.Userinfo) error {
	request := &http.Request{
		Method: http.MethodConnect,
		URL:    &url.URL{Opaque: host},
		Host:   host,
		Header: http.Header{},
	}
	if user != nil {
		password, _ := user.Password()
		credentials := base64.StdEncoding.EncodeToString([]byte(user.Username() + ":" + password))
		request.Header.Set("Proxy-Authorization", "Basic "+credentials)
	}
	if err := request.Write(conn); err != nil {
		return err
	}

	// The buffered reader cannot consume tunnelled data, because the server waits for the client
	// to send first.
	response, err := http.ReadResponse(bufio.NewReader(conn), request)
	if err != nil {
		return err
	}
	if response.StatusCode/100 != 2 {
		return fmt.Errorf("it responded %q to CONNECT %s", response.Status, host)
	}
	return nil
}
