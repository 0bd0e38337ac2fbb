package headquarters

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/fleet"
	"outlog/internal/upkeep/health"
	"outlog/store"
)

// renamedShown is how long a warning reports that an event got a new id.
const renamedShown = 7 * 24 * time.Hour

// Reasons returns headquarters' problems and warnings, with one reason for all sites that have
// the same trouble, except for losses. Only an Outage makes headquarters unready. A silent site is
// no reason, because shops close at night; see Silence.
func (h *Headquarters) Reasons(ctx context.Context) (list []health.Reason) {
	if o := h.Outage(); o != nil && time.Since(o.Since) > health.Patience {
		list = append(list, health.Reason{Component: fleet.Component, Symptom: health.Apart, Severity: health.Problem, Since: &o.Since, NotReady: true,
			Detail: o.Err.Error(), Advice: "events wait in the sites' logs, and are sent once the cause ends"})
	}
	for _, l := range h.links {
		if since, err := l.down.Last(); err != nil && time.Since(since) > health.Patience && len(list) == 0 {
			list = append(list, health.Reason{Component: "collect", Symptom: health.Apart, Severity: health.Problem, Since: &since,
				Detail: "sites cannot reach headquarters through " + l.name + ": " + err.Error(),
				Advice: "the events of those sites wait in their logs, and other sites keep sending; remove the setting if no site uses it any more"})
		}
	}
	for _, l := range h.links {
		list = append(list, fleet.Expiry(l.line, time.Now())...)
	}
	if sites, d := h.doubts.current(&h.doubts.rivals, 1); len(sites) > 0 {
		list = append(list, fleet.Rivalry(sites[0]+andMore(len(sites)), d.names))
	}
	if sites, d := h.doubts.current(&h.doubts.failures, failuresShown); len(sites) > 0 {
		list = append(list, health.Reason{Component: fleet.Component, Symptom: health.Apart, Severity: health.Warning, Since: &d.since,
			Detail: fmt.Sprintf("the requests of site %s%s keep failing: %s", sites[0], andMore(len(sites)), human.Printable(d.err.Error())),
			Advice: "run `outlog status` at the site; if it runs an older version, check that no other process collects the same subject"})
	}
	now := h.db.Now()
	sites, _ := Sites(ctx, h.db.Reader(), "", now) // the node itself reports an unreadable log
	list = append(list, losses(sites)...)
	for _, w := range siteWarnings {
		var with []*Site
		for i := range sites {
			if s := &sites[i]; (s.Expected() || w.symptom == health.Rejected) && w.applies(s, now) {
				with = append(with, s)
			}
		}
		if len(with) > 0 {
			list = append(list, health.Reason{Component: fleet.Component, Symptom: w.symptom, Severity: health.Warning,
				Detail: "site " + with[0].Name + andMore(len(with)) + ": " + w.detail(with[0]), Advice: fmt.Sprintf(w.advice, with[0].Name)})
		}
	}
	access, _ := ReadAccess(ctx, h.db.Reader())
	return append(list, access.reasons(now)...)
}

// lockedOutShown is how long after a restore or a first start any rejected login is a warning.
const lockedOutShown = 24 * time.Hour

func (a *Access) reasons(now time.Time) (list []health.Reason) {
	if !a.RestoredAt.IsZero() {
		list = append(list, health.Reason{Component: "hub", Symptom: health.Restored, Severity: health.Warning, Since: &a.RestoredAt, Detail: RestoredNote,
			Advice: "revoke and replace those tokens again, add the sites that `outlog sites` lacks, and then run `outlog sites confirm`"})
	}
	recent := slices.DeleteFunc(slices.Clone(a.Rejections), func(r Rejection) bool { return r.LastAt.Before(a.renewedAt) })
	if len(recent) > 0 && now.Sub(a.renewedAt) < lockedOutShown {
		list = append(list, health.Reason{Component: "hub", Symptom: health.Rejected, Severity: health.Warning,
			Detail: fmt.Sprintf("the login of %s%s was rejected; headquarters is new or restored, so a real site may be locked out", recent[0].Who(), andMore(len(recent))),
			Advice: "`outlog sites` lists the logins; give each real site a new token with `outlog sites add NAME --replace`"})
	}
	return list
}

// RestoredNote says what Access.RestoredAt means.
const RestoredNote = "headquarters runs on a backup or a copy, so its tokens are as old as that: those that were revoked or replaced since then work again, and newer ones do not"

// Who returns the name of the client in quotes, with its special characters escaped.
func (r Rejection) Who() string {
	if r.Name == "" {
		return "a client with no name or another hub's token"
	}
	return strconv.Quote(r.Name)
}

// Silence returns a problem for each site that has sent no request for longer than limit, not
// counting the time for which headquarters was down.
func Silence(ctx context.Context, db *store.DB, limit time.Duration) []health.Reason {
	now := db.Now()
	sites, _ := Sites(ctx, db.Reader(), "", now) // the node itself reports an unreadable log
	sites = slices.DeleteFunc(sites, func(s Site) bool { return !s.Expected() || now.Sub(s.quietSince(now)) <= limit })
	slices.SortStableFunc(sites, func(a, b Site) int { return a.LastSeen.Compare(b.LastSeen) })
	return perSite(sites, "silent", func(s *Site) health.Reason {
		advice := "check its power and its link"
		if !s.RejectedAt.IsZero() {
			advice = "install its new token, because the hub rejects the old one"
		}
		return health.Reason{Symptom: health.Quiet, Severity: health.Problem, Since: new(s.quietSince(now).Add(limit)),
			Detail: s.Name + " has sent nothing since " + s.LastSeen.Format(time.RFC3339),
			Advice: advice + "; if it has closed for good, run `outlog sites revoke " + s.Name + "`, or `outlog sites export " + s.Name + "` for a site of external servers"}
	})
}

// losses returns a reason for each site whose events are missing, or may be. It needs attention,
// because only a person ends it.
func losses(sites []Site) []health.Reason {
	sites = slices.DeleteFunc(slices.Clone(sites), func(s Site) bool { return s.State == Moved || len(s.Losses()) == 0 })
	return perSite(sites, "incomplete", func(s *Site) health.Reason {
		var parts []string
		if s.MissingEvents > 0 {
			parts = append(parts, "headquarters lacks up to "+human.Count(s.MissingEvents, "event", "events")+" of "+s.Name)
		}
		if l := s.uncounted(); l != nil {
			parts = append(parts, human.Printable(l.gapNote()))
		}
		return health.Reason{Symptom: health.Apart, Severity: health.Warning, Lasting: true, Detail: strings.Join(parts, "; "),
			Advice: "compare the site's data with headquarters' copy of it, restore what you can at the site, and accept the rest with `outlog sites dismiss " + s.Name + "`"}
	})
}

// maxPerSite is how many sites with the same trouble get a reason of their own.
const maxPerSite = 10

// perSite returns a reason for each of the first sites, and one for the rest. Each has its own
// component, so that it is an incident of its own and is notified.
func perSite(sites []Site, state string, reason func(*Site) health.Reason) (list []health.Reason) {
	for i := range sites[:min(len(sites), maxPerSite+1)] {
		r := reason(&sites[i])
		r.Component = "site " + sites[i].Name
		if i == maxPerSite {
			r.Component = fleet.Component
			r.Detail = human.Count(int64(len(sites)-i), "more site is", "more sites are") + " " + state
			r.Advice = "`outlog sites` lists them"
		}
		list = append(list, r)
	}
	return list
}

func andMore(sites int) string {
	if sites == 1 {
		return ""
	}
	return fmt.Sprintf(" (and %d more)", sites-1)
}

// siteWarnings are the troubles of a site that headquarters warns about. A site may have several.
var siteWarnings = []struct {
	symptom string
	applies func(s *Site, now time.Time) bool
	detail  func(s *Site) string
	advice  string // with the site's name
}{
	{health.Rejected, func(s *Site, _ time.Time) bool { return !s.RejectedAt.IsZero() },
		func(s *Site) string { return s.rejectedNote() },
		"install the site's new token, or make one with `outlog sites add %s --replace`; if that node should stay out, run `outlog sites dismiss %[1]s`"},
	{health.Apart, func(s *Site, _ time.Time) bool { return s.blocked },
		func(*Site) string { return "an event is refused, or cannot be sent" },
		"`outlog sites show %s` shows the event and the reason"},
	{health.Apart, func(s *Site, _ time.Time) bool { return s.stopped() != "" },
		func(s *Site) string { return human.Printable(s.stopped()) },
		"`outlog sites show %s` shows what the site reports; `outlog status` at the site says what to do"},
	{health.Copied, func(s *Site, _ time.Time) bool { return s.copied },
		func(*Site) string { return "two nodes run under this name" },
		"`outlog sites show %s` shows both; stop one, or give it a name of its own"},
	{health.Copied, func(s *Site, _ time.Time) bool { return s.swappedWith != "" },
		func(s *Site) string { return s.swapNote() },
		"swap the tokens back and restart both sites; `outlog events --site %s` lists what was imported under this name"},
	{health.SameID, func(s *Site, now time.Time) bool {
		return slices.ContainsFunc(s.Logs, func(l Log) bool { return now.Sub(l.renamedAt) < renamedShown })
	},
		func(*Site) string { return "an event had the id of a different event, and was imported under a new id" },
		"give events unique ids at the site; `outlog sites dismiss %s` clears this warning"},
}

// WithoutHub returns a warning if sites have valid tokens. Call it for a node that runs no hub.
func WithoutHub(ctx context.Context, q store.Querier) []health.Reason {
	var sites int
	var first string
	err := q.QueryRowContext(ctx, `SELECT count(*), coalesce(min(site), '') FROM fleet_tokens WHERE hash IS NOT NULL`).Scan(&sites, &first)
	if err != nil || sites == 0 { // the node itself reports an unreadable log
		return nil
	}
	return []health.Reason{{Component: fleet.Component, Symptom: health.Apart, Severity: health.Warning,
		Detail: "site " + first + andMore(sites) + " has a token, but the hub is not running, so its events wait at the site",
		Advice: "restart with --hub and its address, such as --hub :8443; or, if the site no longer uses the hub, run `outlog sites revoke " + first + "`"}}
}

// HasTokens reports whether a log has the table of the sites' tokens.
func HasTokens(ctx context.Context, q store.Querier) (bool, error) {
	v, err := version(ctx, q)
	return v >= withTokens, err
}
