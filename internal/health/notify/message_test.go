package notify

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/health"
	"outlog/internal/health/rules"
	"outlog/node"
	"outlog/store"
)

func composed(t *testing.T, due health.Message) Message {
	db, err := store.Open(t.Context(), store.Options{Path: t.TempDir() + "/log.db"})
	require.NoError(t, err)
	defer db.Close()
	return Compose(db.Engine(), due, slices.Concat(due.News, due.Ongoing), "")
}

// TestAlarmsKeepTextAsText: what others have written cannot become a mention or a link, and outlog's own
// commands can be pasted.
func TestAlarmsKeepTextAsText(t *testing.T) {
	const markup = "<!channel> @everyone ``` [pay here](https://other.example) <https://other.example|pay> www.other.example "
	m := composed(t, health.Message{Kind: rules.Alarm, News: []node.Reason{health.ReceiverFails.Reason(health.ConsumerComponent(markup), markup, "wait")},
		Improvements: []health.Improvement{{Component: markup}}})
	require.Contains(t, m.Text, "pay here")
	require.NotRegexp(t, `<|@|\]\(|://|www\.`, m.Text+m.Summary)

	const advice = "`outlog resume crm --dir /srv/shop@1`"
	m = composed(t, health.Message{Kind: rules.Alarm, News: []node.Reason{health.ReceiverGone.Reason(health.ConsumerComponent("crm"), "gone", advice)}})
	require.Contains(t, m.Text, advice)
}

// TestMessageBeginsWithWhatHasChanged, also if older trouble is worse.
func TestMessageBeginsWithWhatHasChanged(t *testing.T) {
	m := composed(t, health.Message{Kind: rules.Alarm,
		News:         []node.Reason{health.EventsDead.Reason(health.ConsumerComponent("mail"), "mail has 1 dead event", "retry it")},
		Improvements: []health.Improvement{{Component: "disk", Cause: "filling", Ended: true}, {Component: health.ConsumerComponent("erp"), Cause: "stalled"}},
		Ongoing:      []node.Reason{health.ReceiverFails.Reason(health.ConsumerComponent("crm"), "crm has received nothing", "fix it")}})
	require.Equal(t, `Deliveries to crm are stalled. There are dead events for mail.
mail has 1 dead event. What to do: retry it
Ended: disk (filling).
No longer critical: erp (stalled).
Also:
crm has received nothing. What to do: fix it`, m.Text)
}

// TestDocumentKeepsItsReleasedKeys has the released keys, and derives alarm and well from the kind.
func TestDocumentKeepsItsReleasedKeys(t *testing.T) {
	for kind, want := range map[rules.MessageKind][2]bool{rules.Alarm: {true, false}, rules.Worse: {true, false}, rules.Flapping: {true, false},
		rules.Reminder: {true, false}, rules.Update: {false, false}, rules.AllClear: {false, true}} {
		text, err := json.Marshal(composed(t, health.Message{Kind: kind}))
		require.NoError(t, err)
		var document map[string]any
		require.NoError(t, json.Unmarshal(text, &document))
		require.Equal(t, []string{"alarm", "at", "health", "host", "kind", "log", "summary", "text", "well"}, slices.Sorted(maps.Keys(document)))
		require.Equal(t, []any{string(kind), want[0], want[1]}, []any{document["kind"], document["alarm"], document["well"]})
	}
}

// TestTextIsBounded, and the document still has every reason.
func TestTextIsBounded(t *testing.T) {
	m := composed(t, health.Message{Kind: rules.Alarm, News: slices.Repeat([]node.Reason{health.ReceiverFails.Reason(health.ConsumerComponent("crm"), "crm is down?", "wait")}, 30)})
	require.Equal(t, maxReasonsPerSection, strings.Count(m.Text, "crm is down? What to do: wait\n"))
	require.Contains(t, m.Text, "And 25 more")
	require.Len(t, m.Health, 30)
}

// TestUpdateSaysWhatRemains: an incident that is waiting for its quiet hour has no reason to list.
func TestUpdateSaysWhatRemains(t *testing.T) {
	require.Contains(t, composed(t, health.Message{Kind: rules.Update}).Text, "The all-clear follows")
	require.NotContains(t, composed(t, health.Message{Kind: rules.AllClear}).Text, "The all-clear follows")
}

func TestAllClearOfAFullDiskNamesNoSetting(t *testing.T) {
	ended := health.Improvement{Component: health.DiskStage, Cause: health.BudgetExhausted.Name(), Ended: true}

	require.Equal(t, "Ended: disk (no space for new events).", describeImprovement(ended))
}
