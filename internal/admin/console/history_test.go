package console

import (
	"testing"
	"time"

	"outlog/internal/health"

	"github.com/stretchr/testify/require"
)

// TestHistoryPairsIncidents: the beginning of a trouble and its end are one line, also when troubles
// overlap. A trouble that ended with its process has no end time.
func TestHistoryPairsIncidents(t *testing.T) {
	at := func(minute int) time.Time { return time.Date(2026, 12, 1, 2, minute, 0, 0, time.UTC) }
	relay := &health.Key{Component: "relay", Level: health.Critical}
	consumer := &health.Key{Component: "consumer a", Level: health.Critical}
	p := newHistoryPage([]health.HistoryEntry{
		{At: at(1), Kind: "trouble", Incident: relay, Detail: "relay: held up for 5s: no server"},
		{At: at(2), Kind: "trouble", Incident: consumer, Detail: "consumer a: held up"},
		{At: at(3), Kind: "recovered", Incident: relay, Detail: "relay: held up for 2m: no server"},
		{At: at(4), Kind: "started", Detail: "pid 1"},
		{At: at(6), Kind: "reset", Consumer: "a", Detail: `{"to":"now","position":7,"reason":"Ann: new stock"}`},
	})
	require.Equal(t, []incident{{From: at(2), Detail: "consumer a: held up", Ongoing: true, component: "consumer a"}, {From: at(1), To: at(3), Detail: "relay: held up for 5s: no server", component: "relay"}}, p.Incidents)
	require.Equal(t, []string{"to now, Ann: new stock", "pid 1"}, []string{p.Actions[0].Detail, p.Actions[1].Detail})
}

// TestSizes: numbers are written as people read them.
func TestSizes(t *testing.T) {
	number, size := templateFuncs["number"].(func(any) string), templateFuncs["bytes"].(func(int64) string)
	require.Equal(t, []string{"0", "999", "1,000", "-12,345", "1,234,567"}, []string{number(0), number(999), number(int64(1000)), number(-12345), number(uint64(1234567))})
	require.Equal(t, []string{"unknown", "0\u00a0B", "1.5\u00a0KiB", "150\u00a0MiB", "2.0\u00a0TiB"}, []string{size(-1), size(0), size(1536), size(150 << 20), size(2 << 40)})
}

func TestOngoingIncidentSaysWhatIsTrueNow(t *testing.T) {
	key := &health.Key{Component: "consumer a", Kind: health.SymptomDeadEvent, Level: health.Degraded}
	current := func(reasons ...health.Reason) string {
		page := newHistoryPage([]health.HistoryEntry{{Kind: "trouble", Incident: key, Detail: "consumer a: 6 dead events"}})
		page.updateOngoing(reasons)
		return page.Incidents[0].Current
	}
	dead := func(detail string) health.Reason {
		return health.Reason{Component: key.Component, Symptom: key.Kind, Detail: detail}
	}

	require.Empty(t, current(dead("6 dead events")))
	require.Contains(t, current(dead("2 dead events")), "2 dead events")
	require.Contains(t, current(), "no longer applies")
}
