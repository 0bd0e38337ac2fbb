package web

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
)

// CheckListen refuses to listen on an address off loopback without a token: any host on the
// network could place orders and read the log. Names other than localhost count as off
// loopback, whatever they resolve to now. It also refuses a token that no client could send.
func CheckListen(addr, token string) error {
	refuse := func(reason string) error { return fmt.Errorf("listen on %q: %s", addr, reason) }
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return refuse("not host:port; write an address such as 127.0.0.1:8080")
	}
	if strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return refuse("the token has characters that do not fit into a header; use printable ASCII without spaces") // it stays out of messages
	}
	if token == "" && !isLoopback(host) {
		return refuse("off loopback a token is required, and none is set; set a token (OUTLOG_TOKEN) or listen on 127.0.0.1")
	}
	return nil
}

// isLoopback reports whether only this machine can reach host. The empty host
// is every interface.
func isLoopback(host string) bool {
	if strings.EqualFold(host, "localhost") {
		return true
	}
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.Unmap().IsLoopback()
}

// Announced calls announce with the local address of ln, and with "" before ln is
// closed. Otherwise a program that took the port then would be sent the token.
func Announced(ln net.Listener, announce func(addr string) error) (net.Listener, error) {
	return announcedListener{ln, announce}, announce(Reachable(ln.Addr()))
}

type announcedListener struct {
	net.Listener
	announce func(addr string) error
}

func (a announcedListener) Close() error {
	_ = a.announce("") // fails if no command can find it any more
	return a.Listener.Close()
}

// Reachable is where programs on this machine find a listener: one on every
// interface is also on loopback.
func Reachable(a net.Addr) string {
	if t, ok := a.(*net.TCPAddr); ok && (t.IP == nil || t.IP.IsUnspecified()) {
		return (&net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: t.Port}).String()
	}
	return a.String()
}
