package health

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestSummary: the sentence says what needs attention, and is the same for
// the same trouble.
func TestSummary(t *testing.T) {
	mail := Reason{Component: "consumer mail", Symptom: SymptomNoProgress, Severity: Problem, NotReady: true, Detail: "for 31s"}
	stock := Reason{Component: "consumer stock", Symptom: SymptomHandlerHangs, Severity: Problem, NotReady: true}
	relay := Reason{Component: "relay", Symptom: SymptomNotPublished, Severity: Problem, NotReady: true}
	dead := Reason{Component: "consumer mail", Symptom: SymptomDeadEvent, Severity: Problem}
	for want, list := range map[string][]Reason{
		HealthyHeadline:                             {{Component: "consumer mail", Symptom: SymptomNoProgress, Severity: Warning}, {Component: "consumer mail", Symptom: SymptomFailingEvent, Severity: Warning}},
		"The mirror receives no events.":            {{Component: "mirror", Symptom: SymptomNotPublished, Severity: Problem, NotReady: true}},
		"There are dead events for mail.":           {dead, dead},
		"Deliveries to mail and stock are stalled.": {stock, mail, mail},
		"Deliveries to mail are stalled. There are dead events for mail. " + SymptomNotPublished + ".": {dead, relay, mail},
		"Events cannot be read from app.db.":                   {{Component: "source app.db", Symptom: SymptomFileNotRead, Severity: Warning, NotReady: true}},
		"Some deliveries to mail keep failing.":                {{Component: "consumer mail", Symptom: SymptomFailingEvent, Severity: Warning, Lasting: true}},
		"Deliveries to mail have not recovered yet.":           {{Component: "consumer mail", Symptom: SymptomNotRecovered, Severity: Warning, Lasting: true}},
		"New events cannot be stored. Stored events are safe.": {mail, {Component: "disk", Symptom: SymptomDiskFull, Severity: Problem, NotReady: true}},
		SymptomWALGrows + ".":                                  {{Component: "database", Symptom: SymptomWALGrows, Severity: Problem, NotReady: true}},
		SymptomPruningBlocked + ".":                            {{Component: "pruning", Symptom: SymptomPruningBlocked, Severity: Problem}},
	} {
		require.Equal(t, want, summarizeProblems(list))
	}
	require.Equal(t, HealthyHeadline, summarizeProblems(nil))
	later := mail
	since := time.Now()
	later.Detail, later.Since = "for 2m", &since
	require.Equal(t, summarizeProblems([]Reason{mail}), summarizeProblems([]Reason{later}))
}

// TestSummaryAgreesWithLevel: the summary is HealthyHeadline exactly when the level is OK, whichever part
// reports whichever reason. Notifications depend on the summary, and monitoring on the level.
func TestSummaryAgreesWithLevel(t *testing.T) {
	for _, component := range []string{"consumer a", "source a", "database", "disk", "relay", "notify", "site a", "something new"} {
		for _, symptom := range []string{SymptomNoProgress, SymptomFailingEvent, SymptomDeadEvent, SymptomWALGrows, SymptomFileNotRead, "Something new"} {
			for bits := range 8 {
				list := []Reason{{Component: component, Symptom: symptom, Severity: []string{Warning, Problem}[bits&1], NotReady: bits&2 > 0, Lasting: bits&4 > 0}}
				require.Equal(t, bits == 0, summarizeProblems(list) == HealthyHeadline, "%+v", list)
				require.Equal(t, bits == 0, WorstLevel(list) == OK, "%+v", list)
			}
		}
	}
}

func TestHeadlinesOfAFleet(t *testing.T) {
	offline := reasonsAfter(time.Minute, Facts{Upstream: RelayFacts{Relay: Relay{Token: 1}, Outage: Outage{Since: now.Add(-time.Hour), Cause: "refused"}}})
	loss := []Reason{{Component: "site a", Symptom: SymptomNotUploaded, Severity: Warning, Lasting: true}}
	require.Equal(t, []string{"This site is offline, so events for headquarters wait in its log.", "Events of a site may be missing at headquarters."},
		[]string{Headline(offline), Headline(loss)})
}

func TestHeadlineOfARecentFailure(t *testing.T) {
	list := []Reason{{Component: ConsumerComponent("crm"), Symptom: SymptomFailingEvent, Severity: Warning}}
	require.Equal(t, "Some deliveries to crm have failed.", Headline(list))
}
