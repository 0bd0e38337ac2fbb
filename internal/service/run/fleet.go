package run

import (
	"cmp"
	"context"

	"outlog/internal/fleet"
	"outlog/internal/fleet/headquarters"
	"outlog/node"
	"outlog/store"
)

// openFleet lets a site read its token again, and a headquarters report silent sites.
func (r *Runner) openFleet() error {
	if limit := r.config.SilentAfter; limit > 0 {
		r.node.AddReasons(func(ctx context.Context) []node.Reason { return headquarters.Silence(ctx, r.node.Store(), limit) })
	}
	return r.node.RenewToken(r.config.Join, r.config.ReadJoin)
}

// requireSameSite returns an error if a reload has read the token of another site.
func (c *Config) requireSameSite(next *Config) error {
	if c.Join == "" || next.Join == "" || c.Site == next.Site {
		return nil
	}
	return next.Errorf("join", "the token is for %s, but this site is %s; install its own token, or restart it to change its name", next.Site, c.Site)
}

func (c *Config) isSite() bool { return c.Site != "" || c.Join != "" }

// notConnected returns Report.NotConnected as far as the log knows it. db is nil before the
// first start.
func (c *Config) notConnected(ctx context.Context, db *store.DB) (string, error) {
	if !c.isSite() {
		return "", nil
	}
	if db == nil {
		return "the site has not been started", nil
	}
	var peer string // any, if the token is hidden from this command
	if t, err := fleet.ParseToken(c.Join); err == nil || c.Join == "" {
		peer = fleet.PeerOf(c.Site, cmp.Or(c.Upstream.URL, t.URL))
	}
	if has, err := fleet.HasConnected(ctx, db.Reader(), peer); has || err != nil {
		return "", err
	}
	return "no response has arrived with these settings", nil
}
