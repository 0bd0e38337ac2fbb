package console

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"outlog/consumer"
	"outlog/internal/maintenance/health"
)

// maxHistoryEntries limits the entries that are read for a page.
const entries = 2000

// historyPage lists the incidents and the other history entries, each newest first.
type past struct {
	Troubles []trouble
	Actions  []health.HistoryEntry
}

// incident is a problem in the node's history.
type trouble struct {
	// To is zero if the incident is ongoing, or if an older version of outlog stopped during it.
	From, To     time.Time
	Why          string
	Ongoing      bool
	Degraded     bool // The level was degraded, and not critical.
	Acknowledged bool // An operator paused the target during the incident.
	part         string
}

func (c *console) history(w http.ResponseWriter, r *http.Request) {
	p, err := c.readHistory(r.Context())
	if err != nil {
		c.fail(w, r, err)
		return
	}
	c.show(w, r, http.StatusOK, "history", "History – outlog", p)
}

func (c *console) readHistory(ctx context.Context) (past, error) {
	list, err := health.ReadHistory(ctx, c.node.Store(), 0, entries)
	return sortHistory(list), err
}

// newHistoryPage pairs each "trouble" entry with its "recovered" entry to form an incident. All
// other entries become actions. The entries must be sorted oldest first.
func sortHistory(list []health.HistoryEntry) (p past) {
	open := map[health.Key]int{} // The values are indexes into page.Incidents.
	for _, h := range list {
		// Older versions stored no key. Their detail begins with the component.
		part, _, _ := strings.Cut(h.Detail, ": ")
		key := *cmp.Or(h.Incident, &health.Key{Component: part, Level: health.Critical})

		switch h.Kind {
		case "trouble":
			open[key] = len(p.Troubles)
			p.Troubles = append(p.Troubles, trouble{
				From:     h.At,
				Why:      h.Detail,
				Degraded: key.Level == health.Degraded,
				part:     key.Component,
			})
			continue
		case "recovered":
			if i, ok := open[key]; ok {
				p.Troubles[i].To = h.At
				delete(open, key)
			}
			continue
		case "started", "stopped":
			// In older versions, an incident ended with its process. Its key has no Kind.
			maps.DeleteFunc(open, func(k health.Key, _ int) bool { return k.Kind == "" })
		case "paused":
			isByOperator := h.Detail != health.GoneReason
			for k, i := range open {
				if isByOperator && k.Component == health.ConsumerComponent(h.Consumer) {
					p.Troubles[i].Acknowledged = true
				}
			}
		}

		h.Detail = detail(h)
		p.Actions = append(p.Actions, h)
	}

	for _, i := range open {
		p.Troubles[i].Ongoing = true
	}
	slices.SortStableFunc(p.Troubles, func(a, b trouble) int { return b.From.Compare(a.From) })
	slices.Reverse(p.Actions)
	return p
}

// formatDetail returns the text for a history entry. A reset's detail is stored as JSON.
func detail(h health.HistoryEntry) string {
	if h.Kind != "reset" {
		return h.Detail
	}

	var q consumer.ResetRequest
	if err := json.Unmarshal([]byte(h.Detail), &q); err != nil {
		return h.Detail
	}
	return strings.TrimSuffix("to "+q.To+", "+q.Reason, ", ")
}

// Cause returns the incident's text, without a prefix that would repeat a consumer's name.
func (t trouble) Cause() string { return health.ShortenConsumerPrefix(t.part, t.Why) }
