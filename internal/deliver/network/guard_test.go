package network

import (
	"net"
	"net/netip"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestGuardAllowsOnlyChosenAddresses judges addresses by the function that the dialer calls, and connects to
// none of them.
func TestGuardAllowsOnlyChosenAddresses(t *testing.T) {
	local := []string{"127.0.0.1", "127.9.9.9", "::1", "::ffff:127.0.0.1", "10.1.2.3", "172.31.0.1", "192.168.1.5", "100.64.0.1", "fd12::1", "64:ff9b::10.0.0.1", "2002:c0a8:101::1",
		"192.0.2.1", "198.51.100.1", "203.0.113.1", "2001:db8::1", "3fff::1", "5f00::1"}
	never := []string{"0.0.0.0", "169.254.169.254", "::ffff:169.254.169.254", "fe80::1%eth0", "100.100.100.200", "168.63.129.16", "fd00:ec2::254", "224.0.0.1", "255.255.255.255", "::", "ff02::1", "64:ff9b::169.254.169.254",
		"64:ff9b:1::a00:1", "64:ff9b:1::a9fe:a9fe", "::ffff:0:a00:1", "2001:2::1", "2001::1", "100::1", "192.88.99.1"}
	global := []string{"93.184.215.14", "8.8.8.8", "2606:4700::1111", "172.32.0.1"}
	for _, c := range []struct {
		url                  string
		allow                string
		local, never, global bool
	}{
		{url: "https://crm.example/hook", global: true},
		{url: "https://localhost.crm.example/hook", global: true},
		{url: "http://localhost:3000/hook", local: true},
		{url: "http://app:3000/hook", local: true},
		{url: "https://app.lan./hook", local: true, global: true},
		{url: "https://10.9.9.9/hook", global: true}, // itself, and no other: see below
		{url: "https://crm.example/hook", allow: "0.0.0.0/0 ::/0", local: true, never: true, global: true},
		{url: "http://crm.example/hook", allow: "0.0.0.0/0 ::/0", local: true, never: true},
	} {
		u, err := url.Parse(c.url)
		require.NoError(t, err)
		var allow []netip.Prefix
		if c.allow != "" {
			allow = mustParsePrefixes(strings.Fields(c.allow)...)
		}
		require.NoError(t, (&Network{Allow: strings.Fields(c.allow)}).Check())
		g := newGuard(u.Hostname(), u.Scheme == "http", allow)
		require.NoError(t, g.Precheck())
		for _, group := range []struct {
			ips  []string
			want bool
		}{{local, c.local}, {never, c.never}, {global, c.global}} {
			for _, ip := range group.ips {
				err := g.control("tcp", net.JoinHostPort(ip, "80"), nil)
				require.Equal(t, group.want, err == nil, "%s allow %q to %s: %v", c.url, c.allow, ip, err)
			}
		}
	}
	for _, typed := range []string{"10.9.9.9", "169.254.169.254", "127.0.0.1", "fe80::1"} {
		require.NoError(t, newGuard(typed, true, nil).check(netip.MustParseAddr(typed)), "the operator typed it")
	}
}
