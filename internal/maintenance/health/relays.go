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
		advice := "outlog keeps publishing; unless this is intended, " +
			"correct the setting or permission on the NATS server, and restart outlog"
		r.Add(StreamLossy.Of(StreamStage, risk, advice))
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

	hasUnreadEvents := p.Exists() && !p.Mirror && head > p.Position
	if hasUnreadEvents {
		f.Floor = p.Position + 1
		f.Unread = p.Position + 1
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
		detail := fmt.Sprintf("blocked for %s: %s", human.Duration(f.Now.Sub(since)), p.Outage.Why)
		r.Add(RelayBlocked.OfSince(stage, since, detail, advice))
	} else if p.Waits > 0 {
		// The rules hide this reason until the cursor has not moved for rules.StallTimeout.
		facts.Waiting = p.Position + 1
		detail := fmt.Sprintf("nothing was published for %s, and the oldest event has waited for %s",
			human.Duration(p.Still), human.Duration(p.Waits))
		r.Add(RelayStands.Of(stage, detail, adviceRestart))
	}
	r.Flow(stage, facts)

	if outage := f.Source; !outage.Since.IsZero() {
		detail := "events are read from the log without it: " + outage.Why
		advice := "deliveries continue, more slowly; check with `" + platform.ByShell("ls -lR", "icacls /t") +
			"` whether files in jetstream/ belong to another user"
		r.Add(StreamUnread.OfSince(StreamStage, outage.Since, detail, advice))
	}
}

// reportUpstream reports on the relay to headquarters. It never counts as stalled, because a site
// keeps working offline.
func (f *Facts) reportLink(r *Report) {
	u := f.Upstream
	facts := u.flow(f.Head, f.Now)
	facts.Done = u.Answers
	facts.Patient = true
	r.Flow(LinkStage, facts)

	since := u.Outage.Since
	hasOutage := !since.IsZero()
	switch {
	case u.Gone:
		detail := "this node is no longer a site, and events stay in the log for headquarters"
		advice := "start it with its join or upstream settings again; or stop it, and " +
			"`outlog targets remove " + human.ShellQuote(parked.Upstream) + "` forgets headquarters"
		r.Add(SiteDisowned.Of(LinkStage, detail, advice))
	case hasOutage && u.NeedsPerson:
		advice := "events wait in the log; put the new token into the site's token file, or restart the site with it"
		r.Add(SiteLockedOut.OfSince(LinkStage, since, u.Outage.Why, advice))
	case hasOutage:
		detail := fmt.Sprintf("not reached for %s: %s", human.Duration(f.Now.Sub(since)), u.Outage.Why)
		advice := "events wait in the log, and are sent automatically once the cause ends"
		r.Add(SiteOffline.OfSince(LinkStage, since, detail, advice))
	}

	isRunning := !u.Gone && !f.Stopped
	r.Add(setAside(LinkStage, parked.Upstream, u.Backlog, isRunning, f.Now)...)
}
