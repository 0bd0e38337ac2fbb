package health

import (
	"fmt"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/health/rules"
)

// reportRelays reports on the broker, the relay or mirror, and the link to headquarters.
func (f *Facts) reportRelays(r *Report) {
	stage := RelayStage
	if f.Relay.Mirror {
		stage = MirrorStage
	}

	if f.Broker != "" {
		r.Add(BrokerDown.Of(BrokerStage, f.Broker,
			"local deliveries continue; search the service's log for errors of the NATS server"))
		r.Untried(stage)
		r.Untried(StreamStage)
	} else {
		f.reportPublishing(r, stage)
	}

	if risk := f.Relay.Risk; risk != "" {
		r.Add(StreamLossy.Of(StreamStage, risk, "outlog keeps publishing; unless this is intended, correct the setting or permission on the NATS server, and restart outlog"))
	}
	r.Add(setAside(stage, parked.Relay, f.Relay.Backlog, !f.Stopped, f.Now)...)

	if f.Upstream.Token > 0 {
		f.reportLink(r)
	}
}

// ruleFacts returns the input for the rules that is the same for all kinds of relay.
func (p RelayFacts) flow(head int64, now time.Time) rules.Facts {
	f := rules.Facts{
		Done:       p.Position,
		Head:       head,
		Failing:    p.Failing,
		FailingFor: failingFor(p.Backlog, now),
		Aside:      p.Dead,
		Removed:    p.Gone,
	}
	if p.Exists() && !p.Mirror && head > p.Position {
		f.Floor, f.Unread = p.Position+1, p.Position+1
	}
	if p.Retried != nil {
		f.Floor = p.Retried.Position
	}
	return f
}

// reportPublishing reports on the relay or mirror while the broker is up.
func (f *Facts) reportPublishing(r *Report, stage string) {
	p := f.Relay
	facts := p.flow(f.Head, f.Now)

	if since := p.Outage.Since; !since.IsZero() {
		advice := "it resumes by itself when the cause ends"
		if p.NeedsPerson {
			advice = "this needs your decision: `outlog reconcile --dry-run` shows how stream and log differ"
		}
		r.Add(RelayBlocked.OfSince(stage, since, fmt.Sprintf("blocked for %s: %s", human.Duration(f.Now.Sub(since)), p.Outage.Why), advice))
	} else if p.Waits > 0 {
		facts.Waiting = p.Position + 1
		detail := fmt.Sprintf("nothing was published for %s, and the oldest event has waited for %s", human.Duration(p.Still), human.Duration(p.Waits))
		r.Add(RelayStands.Of(stage, detail, "restart the service; no event is lost by that"))
	}
	r.Flow(stage, facts)
	if s := f.Source; !s.Since.IsZero() {
		r.Add(StreamUnread.OfSince(StreamStage, s.Since, "events are read from the log without it: "+s.Why,
			"deliveries continue, more slowly; `"+platform.ByShell("ls -lR", "icacls /t")+"` of jetstream/ shows files of another owner"))
	}
}

// reportUpstream reports on the relay to headquarters. It never counts as stalled, because a site
// keeps working offline.
func (f *Facts) reportLink(r *Report) {
	u := f.Upstream
	facts := u.flow(f.Head, f.Now)
	facts.Done, facts.Patient = u.Answers, true
	r.Flow(LinkStage, facts)
	switch since := u.Outage.Since; {
	case u.Gone:
		r.Add(SiteDisowned.Of(LinkStage, "this node is no longer a site, and events stay in the log for headquarters",
			"start it with its join or upstream settings again; or stop it, and `outlog targets remove "+human.ShellQuote(parked.Upstream)+"` forgets headquarters"))
	case !since.IsZero() && u.NeedsPerson:
		r.Add(SiteLockedOut.OfSince(LinkStage, since, u.Outage.Why, "events wait in the log; put the new token into the site's token file, or restart the site with it"))
	case !since.IsZero():
		r.Add(SiteOffline.OfSince(LinkStage, since, fmt.Sprintf("not reached for %s: %s", human.Duration(f.Now.Sub(since)), u.Outage.Why),
			"events wait in the log, and follow by themselves once the cause ends"))
	}
	r.Add(setAside(LinkStage, parked.Upstream, u.Backlog, !u.Gone && !f.Stopped, f.Now)...)
}
