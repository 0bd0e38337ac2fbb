package headquarters_test

import (
	"crypto/tls"
	"sync/atomic"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"

	"outlog/internal/fleet"
	"outlog/internal/fleet/headquarters"
)

// The steps of TestRandomFleetLives that concern the built-in hub.

// logIn reports whether the hub accepts a login.
func (h *collector) logIn(name, secret string) bool {
	conn, err := nats.Connect("wss://"+h.hub, nats.Secure(&tls.Config{InsecureSkipVerify: true}), nats.UserInfo(name, secret), nats.NoReconnect(), nats.Timeout(patience))
	if err == nil {
		conn.Close()
	}
	return err == nil
}

func (l *life) logIn(token string) bool {
	t, err := fleet.ParseToken(token)
	require.NoError(l.t, err)
	return l.h.logIn(t.Site, t.Secret)
}

// replaceToken locks a site out, until the new token is in the place from which it reads it.
func (l *life) replaceToken(b *business) {
	var file atomic.Value
	file.Store(b.token)
	require.NoError(l.t, b.node.RenewToken(b.token, func() (string, error) { return file.Load().(string), nil }))
	b.token = l.h.invite(b.name, l.h.hub)
	require.NotEqual(l.t, headquarters.Current, l.h.site(b.name).State)
	waiting := l.sell(b, 2)
	b.apart, b.rejected = headquarters.Rejected, true
	l.agree()
	file.Store(b.token)
	b.apart, b.rejected = "", false
	l.book(b, waiting)
}

// overlapTokens replaces a token while the site keeps sending.
func (l *life) overlapTokens(b *business) {
	old := b.token
	token, err := headquarters.Add(l.t.Context(), l.h.db, headquarters.Invitation{Site: b.name, Overlap: true})
	require.NoError(l.t, err)
	require.True(l.t, l.logIn(old))
	l.deliver(b, 1)
	l.agree()
	require.True(l.t, l.h.site(b.name).Overlap)
	b.token = token.Reveal()
	require.NoError(l.t, b.node.RenewToken(b.token, nil))
	eventually(l.t, "the new token is used", func() bool { return !l.h.site(b.name).Overlap })
	l.deliver(b, 1)
	l.agree()

	require.False(l.t, l.logIn(old))
	b.apart, b.rejected = headquarters.Rejected, true
	l.dismiss(b)
	b.apart = ""
	require.False(l.t, l.logIn(old))
	l.strangers = []string{b.name}
	l.confirm()
}

// revokeToken revokes a site that has two tokens, and keeps running.
func (l *life) revokeToken(b *business) {
	next, err := headquarters.Add(l.t.Context(), l.h.db, headquarters.Invitation{Site: b.name, Overlap: true})
	require.NoError(l.t, err)
	require.NoError(l.t, headquarters.Revoke(l.t.Context(), l.h.db, b.name))
	b.apart, b.rejected = headquarters.Revoked, true
	l.agree()
	require.False(l.t, l.logIn(next.Reveal()))
	b.stop()
	b.token, b.apart, b.rejected = l.h.invite(b.name, l.h.hub), "", false
	l.start(b, b.dir)
}

// tryStrangers logs in with wrong secrets, also under the name of a site.
func (l *life) tryStrangers(b *business) {
	l.strangers = []string{b.name, "shop-99", "*", "$headquarters"}
	for _, name := range l.strangers {
		require.False(l.t, l.h.logIn(name, "guess"))
	}
	l.confirm()
}

// reviveToken restores a backup from before a token was replaced.
func (l *life) reviveToken(b *business) {
	old, backup := b.token, l.backUpHeadquarters()
	b.stop()
	b.token = l.h.invite(b.name, l.h.hub)
	l.restore(backup)
	require.True(l.t, l.logIn(old))
	l.start(b, b.dir)
	b.apart, l.strangers = headquarters.Silent, []string{b.name}
	l.agree()
	b.token, b.apart, l.strangers = l.h.invite(b.name, l.h.hub), "", nil
	require.NoError(l.t, b.node.RenewToken(b.token, nil))
	l.confirm()
}
