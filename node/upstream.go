package node

import (
	"cmp"
	"context"
	"time"

	"outlog/broker"
	"outlog/internal/fleet"
	"outlog/relay"
)

// upstreamBackoff bounds the delay between tries while headquarters does not answer. A node
// on a mobile line pays for each: so there is one a minute on average, as from an idle node.
const upstreamBackoff = 2 * time.Minute

// openUpstream makes the relay to headquarters.
func (n *Node) openUpstream(ctx context.Context) (err error) {
	if err := relay.RegisterUpstream(ctx, n.db); err != nil {
		return err
	}
	if n.line, err = n.opts.upstreamLine(); err != nil {
		return err
	}
	n.up, err = relay.New(n.db, n.log, fleet.NewUpstream(n.db, n.log.ID(), n.opts.Site, n.line), n.opts.upstreamRelay())
	return err
}

// upstreamLine is the connection of a site: answers come to _INBOX_ and its name, so that its
// credentials need no more.
func (o Options) upstreamLine() (*broker.Line, error) {
	u := o.Upstream
	u.Name = o.Site
	return broker.NewLine(u, "outlog site "+o.Site, o.logger("upstream"))
}

func (o Options) upstreamRelay() relay.Options {
	r := o.Relay
	r.Stream, r.Upstream, r.BackoffMax = "headquarters", true, cmp.Or(r.BackoffMax, upstreamBackoff)
	r.MaxAge, r.External, r.Private = 0, false, false
	r.DrainTimeout, r.TracerProvider, r.Logger, r.Failpoint = o.DrainTimeout, o.TracerProvider, o.logger("upstream"), nil
	return r
}

// checkUpstream checks the options about headquarters.
func (e *OptionsError) checkUpstream(o Options) {
	if o.Site == "" {
		e.refuse(o.Upstream.URL != "", "Site", "", "must be given with Upstream.URL: headquarters identifies sites by name")
		return
	}
	e.refuse(!fleet.SiteForm.MatchString(o.Site), "Site", o.Site, "must be 1 to 64 letters, digits, '-' and '_'")
	e.refuse(o.NoBroker || o.mirrors(), "Site", o.Site, "must be empty with NoBroker, and in a mirror: only a node with a relay sends its events to headquarters")
	e.refuse(o.Upstream.URL == "", "Upstream.URL", "", "must be given with Site: it is where headquarters is reached")
	if o.Upstream.URL != "" && fleet.SiteForm.MatchString(o.Site) {
		_, err := o.upstreamLine()
		e.part("Upstream", err)
	}
}
