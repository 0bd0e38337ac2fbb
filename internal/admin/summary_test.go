package admin

import (
	"testing"
	"time"

	"outlog/internal/health"

	"github.com/stretchr/testify/require"
)

// TestSummary: the sentence names what stands still and what goes on, and is the same for
// the same trouble.
func TestSummary(t *testing.T) {
	mail := health.Reason{Component: "consumer mail", Symptom: health.Still, Severity: health.Problem, NotReady: true, Detail: "for 31s"}
	stock := health.Reason{Component: "consumer stock", Symptom: health.Hanging, Severity: health.Problem, NotReady: true}
	relay := health.Reason{Component: "relay", Symptom: health.Unstreamed, Severity: health.Problem, NotReady: true}
	dead := health.Reason{Component: "consumer mail", Symptom: health.Dead, Severity: health.Problem}
	for want, list := range map[string][]health.Reason{
		"Events move.": {{Component: "consumer mail", Symptom: health.Still, Severity: health.Warning, Detail: "paused by a person"}},
		"Events move. Dead letters wait for you.":                                                              {dead, dead},
		"Events are stored, but mail and stock cannot go on.":                                                  {stock, mail, mail},
		"Events are stored, but readers of the stream wait, and mail cannot go on. Dead letters wait for you.": {dead, relay, mail},
		"Events are stored, but none come in from app.db.":                                                     {{Component: "source app.db", Symptom: health.Unread, Severity: health.Problem, NotReady: true}},
		"Nothing can be stored now. What was stored is safe.":                                                  {mail, {Component: "disk", Symptom: health.Full, Severity: health.Problem, NotReady: true}},
		"Events move, but there is a problem: the WAL grows.":                                                  {{Component: "database", Symptom: health.WAL, Severity: health.Problem, NotReady: true}},
		"Events move, but there is a problem: pruning is held up.":                                             {{Component: "pruning", Symptom: health.Pruning, Severity: health.Problem}},
	} {
		require.Equal(t, want, Summary(list))
	}
	require.Equal(t, Well, Summary(nil))
	later := mail
	since := time.Now()
	later.Detail, later.Since = "for 2m", &since
	require.Equal(t, Summary([]health.Reason{mail}), Summary([]health.Reason{later}))
}
