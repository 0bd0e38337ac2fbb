package admin

import (
	"testing"
	"time"

	"outlog/internal/upkeep/health"

	"github.com/stretchr/testify/require"
)

// TestSummary: the sentence says what needs attention, and is the same for
// the same trouble.
func TestSummary(t *testing.T) {
	mail := health.Reason{Component: "consumer mail", Symptom: health.Still, Severity: health.Problem, NotReady: true, Detail: "for 31s"}
	stock := health.Reason{Component: "consumer stock", Symptom: health.Hanging, Severity: health.Problem, NotReady: true}
	relay := health.Reason{Component: "relay", Symptom: health.Unstreamed, Severity: health.Problem, NotReady: true}
	dead := health.Reason{Component: "consumer mail", Symptom: health.Dead, Severity: health.Problem}
	for want, list := range map[string][]health.Reason{
		Well:                              {{Component: "consumer mail", Symptom: health.Still, Severity: health.Warning}, {Component: "consumer mail", Symptom: health.Retried, Severity: health.Warning}},
		"There are dead events for mail.": {dead, dead},
		"Deliveries to mail and stock are stalled.":                                                  {stock, mail, mail},
		"Deliveries to mail are stalled. There are dead events for mail. " + health.Unstreamed + ".": {dead, relay, mail},
		"Events cannot be read from app.db.":                                                         {{Component: "source app.db", Symptom: health.Unread, Severity: health.Warning, NotReady: true}},
		"Some deliveries to mail keep failing.":                                                      {{Component: "consumer mail", Symptom: health.Retried, Severity: health.Warning, Lasting: true}},
		"Deliveries to mail have not recovered yet.":                                                 {{Component: "consumer mail", Symptom: health.Unproven, Severity: health.Warning, Lasting: true}},
		"New events cannot be stored. Stored events are safe.":                                       {mail, {Component: "disk", Symptom: health.Full, Severity: health.Problem, NotReady: true}},
		health.WAL + ".":     {{Component: "database", Symptom: health.WAL, Severity: health.Problem, NotReady: true}},
		health.Pruning + ".": {{Component: "pruning", Symptom: health.Pruning, Severity: health.Problem}},
	} {
		require.Equal(t, want, Summary(list))
	}
	require.Equal(t, Well, Summary(nil))
	later := mail
	since := time.Now()
	later.Detail, later.Since = "for 2m", &since
	require.Equal(t, Summary([]health.Reason{mail}), Summary([]health.Reason{later}))
}

// TestSummaryAgreesWithLevel: the summary is Well exactly when the level is OK, whichever part
// reports whichever reason. Notifications depend on the summary, and monitoring on the level.
func TestSummaryAgreesWithLevel(t *testing.T) {
	for _, component := range []string{"consumer a", "source a", "database", "disk", "relay", "notify", "site a", "something new"} {
		for _, symptom := range []string{health.Still, health.Retried, health.Dead, health.WAL, health.Unread, "Something new"} {
			for bits := range 8 {
				list := []health.Reason{{Component: component, Symptom: symptom, Severity: []string{health.Warning, health.Problem}[bits&1], NotReady: bits&2 > 0, Lasting: bits&4 > 0}}
				require.Equal(t, bits == 0, Summary(list) == Well, "%+v", list)
				require.Equal(t, bits == 0, health.LevelOf(list) == health.OK, "%+v", list)
			}
		}
	}
}

func TestHeadlinesOfAFleet(t *testing.T) {
	now := time.Now()
	offline := health.Evaluate(health.Facts{Now: now, Upstream: health.RelayFacts{Relay: health.Relay{Token: 1}, Outage: health.Spell{Since: now.Add(-time.Hour), Why: "refused"}}})
	loss := []health.Reason{{Component: "site a", Symptom: health.Apart, Severity: health.Warning, Lasting: true}}
	require.Equal(t, []string{"This site is offline, so events for headquarters wait in its log.", "Events of a site may be missing at headquarters."},
		[]string{Headline(offline), Headline(loss)})
}

func TestHeadlineOfARecentFailure(t *testing.T) {
	list := []health.Reason{{Component: health.Component("crm"), Symptom: health.Retried, Severity: health.Warning}}
	require.Equal(t, "Some deliveries to crm have failed.", Headline(list))
}
