package web

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
)

// CheckListen validates a listen address and its token. An address other than loopback requires a
// token, because any host on the network could otherwise write events and read the log. The only
// host name that counts as loopback is localhost, regardless of what other names resolve to.
func CheckListen(addr, token string) error {
	refuse := func(reason string) error { return fmt.Errorf("listen on %q: %s", addr, reason) }

	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return refuse("not host:port; write an address such as 127.0.0.1:8080")
	}
	if strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }) {
		// The message must not include the token.
		return refuse("the token has characters that do not fit into a header; use printable ASCII without spaces")
	}
	if token == "" && !isLoopback(host) {
		return refuse("off loopback a token is required, and none is set; " +
			"set a token (OUTLOG_TOKEN) or listen on 127.0.0.1")
	}
	return nil
}

// isLoopback reports whether only this machine can reach host. An empty host means all interfaces.
func isLoopback(host string) bool {
	if strings.EqualFold(host, "localhost") {
		return true
	}
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return false
	}
	return ip.Unmap().IsLoopback()
}

// Announce calls announce with the local address of ln. The returned listener calls announce("")
// before it closes. Otherwise commands could send the token to the next program on that port.
func Announce(ln net.Listener, announce func(addr string) error) (net.Listener, error) {
	return announcedListener{ln, announce}, announce(LocalAddress(ln.Addr()))
}

type announcedListener struct {
	net.Listener
	announce func(addr string) error
}

func (a announcedListener) Close() error {
	_ = a.announce("") // If this fails, commands can no longer find the address anyway.
	return a.Listener.Close()
}

// LocalAddress returns the address at which programs on this machine can reach a listener. For a
// listener on all interfaces, the host is 127.0.0.1.
func LocalAddress(a net.Addr) string {
	if t, ok := a.(*net.TCPAddr); ok && (t.IP == nil || t.IP.IsUnspecified()) {
		return (&net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: t.Port}).String()
	}
	return a.String()
}
