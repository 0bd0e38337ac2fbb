package console

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"time"

	"outlog/consumer"
	"outlog/internal/base/human"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/health"
)

// maxHistoryEntries limits the entries that are read for a page.
const maxHistoryEntries = 2000

// historyPage lists the incidents and the other history entries, each newest first.
type historyPage struct {
	Incidents []incident
	Actions   []health.HistoryEntry
}

// incident is a problem in the node's history.
type incident struct {
	// To is zero if the incident is ongoing, or its end is not recorded.
	From, To     time.Time
	Detail       string
	Ongoing      bool
	Degraded     bool // The level was degraded, and not critical.
	Acknowledged bool // An operator paused the target during the incident.
	component    string
}

func (c *console) handleHistory(w http.ResponseWriter, r *http.Request) {
	page, err := c.readHistory(r.Context())
	if err != nil {
		c.renderError(w, r, err)
		return
	}
	c.render(w, r, http.StatusOK, "history", "History – outlog", page)
}

func (c *console) readHistory(ctx context.Context) (historyPage, error) {
	entries, err := health.ReadHistory(ctx, c.node.Store(), 0, maxHistoryEntries)
	return newHistoryPage(entries), err
}

// newHistoryPage pairs each "trouble" entry with its "recovered" entry to form an incident. All
// other entries become actions. The entries must be sorted oldest first.
func newHistoryPage(entries []health.HistoryEntry) (page historyPage) {
	ongoing := map[health.Key]int{} // The values are indexes into page.Incidents.
	for _, entry := range entries {
		switch entry.Kind {
		case "trouble":
			key := *entry.Incident
			ongoing[key] = len(page.Incidents)
			page.Incidents = append(page.Incidents, incident{
				From:      entry.At,
				Detail:    entry.Detail,
				Degraded:  key.Level == health.Degraded,
				component: key.Component,
			})
			continue
		case "recovered":
			if i, ok := ongoing[*entry.Incident]; ok {
				page.Incidents[i].To = entry.At
				delete(ongoing, *entry.Incident)
			}
			continue
		case "paused":
			// An operator's pause acknowledges the target's incidents. A target also pauses itself,
			// when its receiver is gone.
			isByOperator := entry.Detail != health.GoneReason
			for k, i := range ongoing {
				if isByOperator && k.Component == health.ConsumerComponent(entry.Consumer) {
					page.Incidents[i].Acknowledged = true
				}
			}
		}

		entry.Detail = formatDetail(entry)
		page.Actions = append(page.Actions, entry)
	}

	for _, i := range ongoing {
		page.Incidents[i].Ongoing = true
	}
	slices.SortStableFunc(page.Incidents, func(a, b incident) int { return b.From.Compare(a.From) })
	slices.Reverse(page.Actions)
	return page
}

// formatDetail returns the text for a history entry. A reset's detail is stored as JSON.
func formatDetail(entry health.HistoryEntry) string {
	if entry.Kind != "reset" {
		return entry.Detail
	}

	var request consumer.ResetRequest
	if err := json.Unmarshal([]byte(entry.Detail), &request); err != nil {
		return entry.Detail
	}
	return strings.TrimSuffix("to "+request.To+", "+request.Reason, ", ")
}

// formatChangedCount says how many events or rows an action has changed.
func formatChangedCount(entry health.HistoryEntry) string {
	if entry.Consumer == parked.InvalidRows {
		return human.Count(entry.Events, "row", "rows")
	}
	return human.Count(entry.Events, "event", "events")
}

// consumerLabel returns the name under which the history shows a consumer.
func consumerLabel(name string) string {
	if name == parked.InvalidRows {
		return "invalid rows"
	}
	return name
}

// Cause returns the incident's text, without a prefix that would repeat a consumer's name.
func (i incident) Cause() string { return health.ShortenConsumerPrefix(i.component, i.Detail) }
