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
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
	"outlog/internal/health"
)

// maxHistoryEntries limits the entries that are read for a page.
const maxHistoryEntries = 2000

// historyPage lists the incidents and the other history entries, each newest first.
type historyPage struct {
	Incidents []incident
	Actions   []health.HistoryEntry

	consumers []string // those that exist now
}

// HasPage reports whether the name in a history entry can be a link. A removed target has no page, and
// neither has a captured table.
func (p historyPage) HasPage(name string) bool {
	return slices.Contains(p.consumers, name) || parked.IsRelay(name) || name == parked.InvalidRows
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
	kind         string

	// Current says what is true now, if the incident is ongoing and Detail is out of date.
	Current string
}

func (c *console) handleHistory(w http.ResponseWriter, r *http.Request) {
	ctx := r.Context()
	page, err := c.readHistory(ctx)
	if err != nil {
		c.renderError(w, r, err)
		return
	}
	if page.consumers, err = consumerstate.Names(ctx, c.node.Store().Reader()); err != nil {
		c.renderError(w, r, err)
		return
	}
	page.updateOngoing(c.node.Health(ctx))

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
				kind:      key.Kind,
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
			isByOperator := entry.Actor() != ""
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

// updateOngoing compares the ongoing incidents with the present health. The history has only the text with which
// each began, and an incident lasts until its events are delivered.
func (p historyPage) updateOngoing(reasons []health.Reason) {
	for i := range p.Incidents {
		incident := &p.Incidents[i]
		if !incident.Ongoing {
			continue
		}

		index := slices.IndexFunc(reasons, func(r health.Reason) bool {
			return r.Component == incident.component && r.Key().Kind == incident.kind
		})
		if index < 0 {
			incident.Current = "Its first cause no longer applies. The overview says why the incident has not ended."
		} else if reason := reasons[index]; incident.Detail != reason.Component+": "+reason.Detail {
			incident.Current = reason.String()
		}
	}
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
