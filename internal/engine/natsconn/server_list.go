package natsconn

import (
	"math/rand/v2"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
)

// ServerList has the URLs of a cluster's servers, in the order in which a client tries them. The
// server of the last connection is the first, unless the client has left it on purpose.
type ServerList struct {
	mu   sync.Mutex
	urls []string

	// announcedBy has an entry for each URL that is not configured. Its value is the URL under which
	// the client knew the announcing server.
	announcedBy map[string]*url.URL
}

// NewServerList returns the servers of NATS.URL in random order.
func NewServerList(configured string) *ServerList {
	l := &ServerList{announcedBy: map[string]*url.URL{}}
	for address := range strings.SplitSeq(configured, ",") {
		l.urls = append(l.urls, strings.TrimSpace(address))
	}
	rand.Shuffle(len(l.urls), func(i, j int) { l.urls[i], l.urls[j] = l.urls[j], l.urls[i] })
	return l
}

func (l *ServerList) inOrder() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.urls)
}

// TryLast moves a server to the end of the list.
func (l *ServerList) TryLast(address string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if i := slices.Index(l.urls, address); i >= 0 {
		l.urls = append(slices.Delete(l.urls, i, i+1), address)
	}
}

// passOver records that servers have failed while another one works. Configured servers move to the end.
// The others are forgotten, because the cluster announces them again if they still exist.
func (l *ServerList) passOver(failed []string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.urls = slices.DeleteFunc(l.urls, func(address string) bool { return slices.Contains(failed, address) })
	for _, address := range failed {
		if l.announcedBy[address] == nil {
			l.urls = append(l.urls, address)
		}
		delete(l.announcedBy, address)
	}
}

// AddAnnounced adds the servers that the server at address has announced, with its scheme and password.
// They stay when it withdraws them, as it does when it is cut off from them.
func (l *ServerList) AddAnnounced(address string, announced []string) {
	address, _ = l.resolve(address)
	announcer, _ := url.Parse(address) // It has served for a connection.

	l.mu.Lock()
	defer l.mu.Unlock()
	for _, text := range announced {
		server := *announcer
		_, server.Host, _ = strings.Cut(text, "://")
		if !slices.Contains(l.urls, server.String()) {
			l.urls = append(l.urls, server.String())
			l.announcedBy[server.String()] = announcer
		}
	}
}

// resolve returns the URL for the client library, and the host to dial if that differs. A cluster announces
// IP addresses, which certificates rarely have. So such a server is verified under its announcer's name.
func (l *ServerList) resolve(address string) (connectURL, dialHost string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	announcer := l.announcedBy[address]
	server, err := url.Parse(address)
	if announcer == nil || err != nil || hasIPAddress(announcer) || !hasIPAddress(server) {
		return address, ""
	}
	return announcer.String(), server.Host
}

func hasIPAddress(u *url.URL) bool { return net.ParseIP(u.Hostname()) != nil }
