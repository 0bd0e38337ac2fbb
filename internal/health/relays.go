package health

import (
	"fmt"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/engine/parked"
	"outlog/internal/health/rules"
)

// reportRelays reports on the broker, the relay or mirror, and the link to headquarters.
func (f *Facts) reportRelays(report *Report) {
	stage := RelayStage
	if f.Relay.Mirror {
		stage = MirrorStage
	}

	if f.BrokerError != "" {
		advice := "local deliveries continue; search the service's log for errors of the NATS server"
		if f.BrokerRejected {
			advice = "local deliveries continue; check the credentials and certificates, and the NATS server's limits"
		} else if f.Relay.External {
			advice = "local deliveries continue; check the NATS server and the link to it; " +
				"if the server logs a slow consumer, raise its write_deadline"
		}
		report.Add(BrokerDown.Reason(BrokerStage, f.BrokerError, advice))
		report.MarkUnchecked(stage)
		report.MarkUnchecked(StreamStage)
	} else {
		f.reportPublishing(report, stage)
	}

	if risk := f.Relay.LossRisk; risk != "" {
		advice := "outlog keeps publishing; unless this is intended, " +
			"correct the setting or permission on the NATS server, and restart outlog"
		report.Add(StreamLossy.Reason(StreamStage, risk, advice))
	}
	report.Add(failedEventReasons(stage, parked.Relay, f.Relay.Backlog, !f.Stopped, f.Now)...)

	if hasUpstreamRelay := f.Upstream.Token > 0; hasUpstreamRelay {
		f.reportUpstream(report)
	}
}

// ruleFacts returns the counts from which the health rules judge a relay. head is the log's last
// position.
func (r RelayFacts) ruleFacts(head int64, now time.Time) rules.Facts {
	facts := rules.Facts{
		Successes:  r.Position, // The rules only test whether this changes, so the cursor will do.
		Head:       head,
		Failing:    r.Failing,
		FailingFor: failingFor(r.Backlog, now),
		Dead:       r.Dead,
		Removed:    r.Removed,
	}

	hasUnreadEvents := r.Exists() && !r.Mirror && head > r.Position
	if hasUnreadEvents {
		facts.FirstUndelivered = r.Position + 1
		facts.FirstUnread = r.Position + 1
	}
	if r.LongestFailing != nil {
		facts.FirstUndelivered = r.LongestFailing.Position
	}
	return facts
}

// reportPublishing reports a relay or mirror that is blocked or makes no progress, and a stream
// that consumers cannot read. Call it only while the broker is up.
func (f *Facts) reportPublishing(report *Report, stage string) {
	relay := f.Relay
	facts := relay.ruleFacts(f.Head, f.Now)

	if since := relay.Outage.Since; !since.IsZero() {
		advice := "it resumes by itself when the cause ends"
		if f.Relay.External {
			advice += "; check the NATS server's log, and restart that server if its disk was full"
		}
		if relay.Mirror {
			advice = "no new events arrive; check the source, and the NATS server's permissions and limits; " + advice
		}
		if relay.NeedsOperator {
			advice = "this needs your decision: `outlog reconcile --dry-run` shows how stream and log differ"
		}
		detail := fmt.Sprintf("blocked for %s: %s", human.Duration(f.Now.Sub(since)), relay.Outage.Cause)
		report.Add(RelayBlocked.ReasonSince(stage, since, detail, advice))
	} else if relay.OldestAge > 0 {
		// The rules hide this reason until the cursor has not moved for rules.StallTimeout.
		facts.OldestWaitingID = relay.Position + 1
		detail := fmt.Sprintf("nothing was published for %s, and the oldest event has waited for %s",
			human.Duration(relay.StalledFor), human.Duration(relay.OldestAge))
		kind, advice := RelayStalled, adviceRestart
		if relay.External { // A restart would only begin the transfer again.
			kind = RelayLinkSlow
			advice = "check the link to the NATS server; a large event can take minutes, " +
				"and outlog replaces a dead connection by itself"
		}
		report.Add(kind.Reason(stage, detail, advice))
	}
	report.SetFacts(stage, facts)

	if outage := f.StreamReadOutage; !outage.Since.IsZero() {
		detail := "events are read from the log without it: " + outage.Cause
		advice := "deliveries continue, more slowly; check with `" + platform.ByShell("ls -lR", "icacls /t") +
			"` whether files in jetstream/ belong to another user"
		if relay.External {
			advice = "deliveries continue, more slowly; check the link to the NATS server, and its limits and permissions"
		}
		report.Add(StreamUnreadable.ReasonSince(StreamStage, outage.Since, detail, advice))
	}
}

// reportUpstream reports on the relay to headquarters. It never counts as stalled, because a site
// keeps working offline.
func (f *Facts) reportUpstream(report *Report) {
	upstream := f.Upstream
	facts := upstream.ruleFacts(f.Head, f.Now)
	facts.Successes = upstream.Responses
	facts.MayStall = true
	report.SetFacts(LinkStage, facts)

	since := upstream.Outage.Since
	hasOutage := !since.IsZero()
	switch {
	case upstream.Removed:
		detail := "this node is no longer a site, and events stay in the log for headquarters"
		advice := "start it with its join or upstream settings (in Go, Join or Upstream) again; or stop it, and " +
			"`outlog targets remove " + human.ShellQuote(parked.Upstream) + "` forgets headquarters"
		report.Add(NoLongerASite.Reason(LinkStage, detail, advice))
	case hasOutage && upstream.NeedsOperator:
		advice := "events wait in the log; put the new token into the site's token file, or restart the site with it"
		report.Add(SiteLockedOut.ReasonSince(LinkStage, since, upstream.Outage.Cause, advice))
	case hasOutage:
		detail := fmt.Sprintf("not reached for %s: %s", human.Duration(f.Now.Sub(since)), upstream.Outage.Cause)
		advice := "events wait in the log, and are sent automatically once the cause ends"
		report.Add(SiteOffline.ReasonSince(LinkStage, since, detail, advice))
	}

	isRunning := !upstream.Removed && !f.Stopped
	report.Add(failedEventReasons(LinkStage, parked.Upstream, upstream.Backlog, isRunning, f.Now)...)
}
