package network

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"

	"outlog/internal/deliver/kind"
)

// The guard prevents server-side request forgery (SSRF). It allows a destination that the
// operator has configured, and refuses a local one that is reached indirectly. If the
// configured host is an IP address, or a name that exists only on this machine or network, it
// may be local. A public name must resolve to a public address, because the owner of its DNS
// could otherwise point it at the operator's own network.

// addressScope classifies an address by where it can be reached from.
type addressScope int

const (
	scopePublic addressScope = iota
	scopeLoopback
	scopePrivate
	scopeReserved // Link-local, metadata, multicast and reserved addresses are never receivers.
)

var (
	privateRanges = mustParsePrefixes(
		"10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "198.18.0.0/15", "fc00::/7", "fec0::/10",
		// Some networks use the ranges for documentation, benchmarks and segment routing
		// internally.
		"192.0.2.0/24", "198.51.100.0/24", "203.0.113.0/24", "2001:db8::/32", "3fff::/20", "5f00::/16")

	reservedRanges = mustParsePrefixes(
		"0.0.0.0/8", "169.254.0.0/16", "192.0.0.0/24", "192.88.99.0/24", "224.0.0.0/3",
		// This range is for protocol assignments, such as Teredo.
		"2001::/23",
		// These cloud metadata servers lie outside the link-local ranges.
		"100.100.100.200/32", "168.63.129.16/32", "fd00:ec2::254/128", "fd20:ce::254/128")

	// globalUnicast holds all public IPv6 addresses. The rest is link-local, multicast, reserved,
	// or translated by a local NAT64 to an IPv4 address that cannot be seen here.
	globalUnicast = netip.MustParsePrefix("2000::/3")
	nat64         = netip.MustParsePrefix("64:ff9b::/96")
	sixTo4        = netip.MustParsePrefix("2002::/16")
)

func mustParsePrefixes(texts ...string) []netip.Prefix {
	list := make([]netip.Prefix, len(texts))
	for i, t := range texts {
		list[i] = netip.MustParsePrefix(t)
	}
	return list
}

func anyContains(list []netip.Prefix, ip netip.Addr) bool {
	return slices.ContainsFunc(list, func(p netip.Prefix) bool { return p.Contains(ip) })
}

// effectiveIP returns the effective destination of ip: it drops the zone, and unwraps an
// IPv4 address that is embedded in an IPv6 one.
func effectiveIP(ip netip.Addr) netip.Addr {
	ip = ip.Unmap().WithZone("")
	b := ip.As16()
	switch {
	case nat64.Contains(ip):
		return netip.AddrFrom4([4]byte(b[12:16]))
	case sixTo4.Contains(ip):
		return netip.AddrFrom4([4]byte(b[2:6]))
	}
	return ip
}

// scopeOf classifies an address that effectiveIP has returned.
func scopeOf(ip netip.Addr) addressScope {
	switch {
	case ip.IsLoopback():
		return scopeLoopback
	case anyContains(reservedRanges, ip):
		return scopeReserved
	case anyContains(privateRanges, ip):
		return scopePrivate
	case ip.Is6() && !globalUnicast.Contains(ip):
		return scopeReserved
	}
	return scopePublic
}

// localSuffixes are the domains that no public DNS serves.
var localSuffixes = []string{
	".localhost", ".local", ".internal", ".lan", ".home", ".home.arpa", ".corp", ".private", ".intranet", ".test",
}

// isLocalName reports whether a host name only exists on this machine or network.
func isLocalName(host string) bool {
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	if !strings.Contains(host, ".") {
		return true
	}
	return slices.ContainsFunc(localSuffixes, func(suffix string) bool { return strings.HasSuffix(host, suffix) })
}

// Guard decides which addresses a target may connect to for one host.
type Guard struct {
	hostIP          netip.Addr // set only if the URL's host is an IP address
	hostIsLocalName bool
	plaintext       bool // The connection has no TLS.
	allow           []netip.Prefix
}

func newGuard(host string, plaintext bool, allow []netip.Prefix) Guard {
	g := Guard{plaintext: plaintext, allow: allow}
	if ip, err := netip.ParseAddr(host); err == nil {
		g.hostIP = effectiveIP(ip)
	} else {
		g.hostIsLocalName = isLocalName(host)
	}
	return g
}

var (
	errPlaintext      = errors.New("plain http is allowed only to this machine and private networks; use https")
	errPrivateAddress = errors.New("a public name may not resolve to this machine or a private network")
)

// check returns an error for an address that must not be connected to.
func (g Guard) check(ip netip.Addr) error {
	ip = effectiveIP(ip)
	scope := scopeOf(ip)
	if scope == scopePublic {
		if g.plaintext {
			return errPlaintext
		}
		return nil
	}

	isConfigured := ip == g.hostIP || anyContains(g.allow, ip)
	fitsLocalName := g.hostIsLocalName && scope != scopeReserved
	if isConfigured || fitsLocalName {
		return nil
	}
	return fmt.Errorf("%w; if %s is the right address, "+
		"list it in this receiver's allow key in outlog.yaml (in Go, Webhook.Allow)", errPrivateAddress, ip)
}

// Precheck returns an error if it is clear, without resolving the host, that the guard will
// refuse every connection.
func (g Guard) Precheck() error {
	switch {
	case g.hostIP.IsValid():
		return g.check(g.hostIP)
	case g.plaintext && !g.hostIsLocalName && len(g.allow) == 0:
		return fmt.Errorf("%w, or, if the name belongs to a private network, "+
			"list that network in this receiver's allow key in outlog.yaml, such as allow: [10.0.0.0/8] "+
			"(in Go, Webhook.Allow)", errPlaintext)
	}
	return nil
}

// Dialer returns a dialer that asks the guard before each connection.
func (g Guard) Dialer() *net.Dialer {
	return &net.Dialer{Timeout: ConnectTimeout, Control: g.control}
}

// parseAllow parses the addresses and networks of the setting `allow`.
func parseAllow(texts []string) (list []netip.Prefix, err error) {
	var errs []error
	for _, text := range texts {
		prefix, err := netip.ParsePrefix(text)
		if err != nil {
			// A single address is a network that contains only itself.
			var ip netip.Addr
			ip, err = netip.ParseAddr(text)
			ip = effectiveIP(ip)
			prefix = netip.PrefixFrom(ip, ip.BitLen())
		}
		if err != nil {
			errs = append(errs, kind.SettingErrorf("allow", "%q is not an address, such as 10.0.0.5 or 10.0.0.0/8", text))
		}
		list = append(list, prefix)
	}
	return list, errors.Join(errs...)
}

// control is the Control function of a net.Dialer: it sees the resolved address
// just before connecting.
func (g Guard) control(_, address string, _ syscall.RawConn) error {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return err
	}
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return err
	}
	return g.check(ip)
}
