package network

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"time"

	"outlog/internal/deliver/kind"
)

// Route says how to connect to a server: directly or through a configured proxy. Proxies from
// the environment are ignored, because they would bypass the guard.
type Route struct {
	Proxy  *url.URL // nil for direct connections
	Dialer *net.Dialer
}

// Route returns the route to host, which comes from the setting settingKey. plaintext is true
// if the connection has no TLS. Errors never quote a URL, because it may be secret.
func (n *Network) Route(settingKey, host string, plaintext bool, proxy string) (route Route, err error) {
	if proxy != "" {
		route.Proxy, err = parseProxy(proxy)
		if err != nil {
			return route, err
		}

		// Only the proxy resolves the server's name, so the guard checks the proxy instead.
		settingKey = "proxy"
		host = route.Proxy.Hostname()
		plaintext = route.Proxy.Scheme != "https"
	}

	guard := n.Guard(host, plaintext)
	if err := guard.Precheck(); err != nil {
		return route, kind.SettingErrorf(settingKey, "%v", err)
	}
	route.Dialer = guard.Dialer()
	return route, nil
}

func parseProxy(text string) (*url.URL, error) {
	proxy, err := url.Parse(text)
	isProxyURL := err == nil && IsServerURL(proxy, "http", "https", "socks5")
	if !isProxyURL {
		return nil, kind.SettingErrorf("proxy",
			"not a proxy URL; write it like http://proxy.corp:3128, or begin it with https:// or socks5://")
	}

	// If the password has an unescaped /, ? or #, a part of the credentials is read as the host.
	hasPath := proxy.Path != "" && proxy.Path != "/"
	if hasPath || proxy.RawQuery != "" || proxy.Fragment != "" {
		return nil, kind.SettingErrorf("proxy",
			"a proxy URL ends after the port; percent-encode special characters in the password, such as %%2F for /")
	}
	return proxy, nil
}

// IsServerURL reports whether u has one of the schemes, a host, and a valid port or none.
func IsServerURL(u *url.URL, schemes ...string) bool {
	return slices.Contains(schemes, u.Scheme) && u.Hostname() != "" && HasValidPort(u)
}

// Transport returns a new HTTP transport that connects along the route.
func (r Route) Transport(config *tls.Config, allowHTTP2 bool) *http.Transport {
	transport := &http.Transport{
		Proxy:                  http.ProxyURL(r.Proxy),
		DialContext:            r.Dialer.DialContext,
		TLSClientConfig:        config,
		TLSHandshakeTimeout:    ConnectTimeout,
		ForceAttemptHTTP2:      allowHTTP2,
		DisableCompression:     true,
		MaxIdleConnsPerHost:    kind.MaxConcurrency,
		IdleConnTimeout:        time.Minute,
		MaxResponseHeaderBytes: kind.MaxResponseBytes,
	}
	transport.OnProxyConnectResponse = func(_ context.Context, _ *url.URL, _ *http.Request, resp *http.Response) error {
		if resp.StatusCode == http.StatusOK {
			return nil
		}
		return fmt.Errorf("the proxy answered %d %s", resp.StatusCode, http.StatusText(resp.StatusCode))
	}

	// An HTTPS proxy needs its own TLS dialer. The transport would offer HTTP/2 to the proxy, and
	// then send CONNECT in HTTP/1.1.
	if r.Proxy != nil && r.Proxy.Scheme == "https" {
		// The client certificate is meant for the receiver, so the proxy gets it only if it names
		// the certificate's issuer.
		proxyConfig := config.Clone()
		proxyConfig.GetClientCertificate = nil
		transport.DialTLSContext = (&tls.Dialer{NetDialer: r.Dialer, Config: proxyConfig}).DialContext
	}
	return transport
}

// Secrets returns the proxy's password, both plain and encoded for Basic authentication.
func (r Route) Secrets() []string {
	if r.Proxy == nil || r.Proxy.User == nil {
		return nil
	}
	password, _ := r.Proxy.User.Password()
	return []string{password, base64.StdEncoding.EncodeToString([]byte(r.Proxy.User.Username() + ":" + password))}
}
