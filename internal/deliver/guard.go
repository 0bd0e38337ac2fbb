package deliver

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
)

// The guard follows one rule: a destination that the operator typed is allowed, one
// that is reached indirectly is not. The operator types a host. If that is an address,
// or a name that only exists on this machine or network, local addresses are allowed.
// A public name is controlled by the owner of its DNS, who could point it at the
// operator's own network.

// reach classifies an address by where it can be reached from.
type reach int

const (
	public   reach = iota
	loopback       // this machine
	private        // this network
	closed         // never a webhook receiver: link-local, metadata, multicast, reserved
)

var (
	privateRanges = prefixes("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "198.18.0.0/15", "fc00::/7", "fec0::/10")
	closedRanges  = prefixes("0.0.0.0/8", "169.254.0.0/16", "192.0.0.0/24", "224.0.0.0/3", "::/96", "100::/64", "2001::/32", "fe80::/10", "ff00::/8",
		// Metadata servers of clouds outside the link-local ranges.
		"100.100.100.200/32", "168.63.129.16/32", "fd00:ec2::254/128", "fd20:ce::254/128")
	nat64  = netip.MustParsePrefix("64:ff9b::/96")
	sixTo4 = netip.MustParsePrefix("2002::/16")
)

func prefixes(texts ...string) []netip.Prefix {
	list := make([]netip.Prefix, len(texts))
	for i, t := range texts {
		list[i] = netip.MustParsePrefix(t)
	}
	return list
}

func within(list []netip.Prefix, ip netip.Addr) bool {
	return slices.ContainsFunc(list, func(p netip.Prefix) bool { return p.Contains(ip) })
}

// bare returns the effective destination of ip: it drops the zone, and unwraps an
// IPv4 address that is embedded in an IPv6 one.
func bare(ip netip.Addr) netip.Addr {
	ip = ip.Unmap().WithZone("")
	if b := ip.As16(); nat64.Contains(ip) {
		return netip.AddrFrom4([4]byte(b[12:16]))
	} else if sixTo4.Contains(ip) {
		return netip.AddrFrom4([4]byte(b[2:6]))
	}
	return ip
}

// reachOf judges a bare address.
func reachOf(ip netip.Addr) reach {
	switch {
	case ip.IsLoopback():
		return loopback
	case within(closedRanges, ip):
		return closed
	case within(privateRanges, ip):
		return private
	}
	return public
}

// localSuffixes end names that no public DNS serves.
var localSuffixes = []string{".localhost", ".local", ".internal", ".lan", ".home", ".home.arpa", ".corp", ".private", ".intranet", ".test"}

// isLocalName reports whether a host name only exists on this machine or network.
func isLocalName(host string) bool {
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	return !strings.Contains(host, ".") || slices.ContainsFunc(localSuffixes, func(s string) bool { return strings.HasSuffix(host, s) })
}

// guard says to which addresses the webhook of one URL may connect.
type guard struct {
	typed netip.Addr // the URL's host, if that is an address
	local bool       // the URL's host is a local name
	plain bool       // http without TLS
	allow []netip.Prefix
}

func newGuard(host string, plain bool, allow []netip.Prefix) guard {
	g := guard{plain: plain, allow: allow}
	if ip, err := netip.ParseAddr(host); err == nil {
		g.typed = bare(ip)
	} else {
		g.local = isLocalName(host)
	}
	return g
}

var (
	errPlain   = errors.New("plain http goes to this machine and private networks only; use https")
	errAddress = errors.New("a public name may not lead to this machine or a private network")
)

// check returns an error for an address that must not be connected to.
func (g guard) check(ip netip.Addr) error {
	ip = bare(ip)
	r := reachOf(ip)
	switch {
	case r == public && g.plain:
		return errPlain
	case r == public, ip == g.typed, within(g.allow, ip), g.local && r != closed:
		return nil
	}
	return fmt.Errorf("%w: if %s is right, name it under allow", errAddress, ip)
}

// control is the Control function of a net.Dialer: it sees the resolved address
// just before connecting.
func (g guard) control(_, address string, _ syscall.RawConn) error {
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
