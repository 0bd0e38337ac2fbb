package run

import (
	"outlog/internal/fleet/headquarters"
	"outlog/internal/health"
)

// openFleet sets up the node's role in a fleet. A headquarters gets a health check for silent and
// stopped sites. A site gets the function with which it rereads its join token.
func (r *Runner) openFleet() error {
	if limit := r.currentConfig().SilentAfter; limit > 0 {
		health.Register(r.node.Watch(), headquarters.SilentOrUnhealthySitesReporter(r.node.Store(), limit))
	}
	return r.node.RenewToken(r.currentConfig().Join, r.currentConfig().ReadJoin)
}

// requireSameSite returns an error if a reload has read the token of another site.
func (c *Config) requireSameSite(next *Config) error {
	if c.Join == "" || next.Join == "" || c.Site == next.Site {
		return nil
	}
	return next.Errorf("join", "the token is for %s, but this site is %s; "+
		"install its own token, or restart it to change its name", next.Site, c.Site)
}
