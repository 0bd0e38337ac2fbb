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

// entries is how much of the history is read for the page.
const entries = 2000

// past returns the history, the latest entry first.
type past struct {
	Troubles []trouble
	Actions  []health.HistoryEntry
}

// trouble is an incident. To is zero while it lasts, and when a process of an earlier version ended before it was over.
type trouble struct {
	From, To     time.Time
	Why          string
	Ongoing      bool
	Degraded     bool // it was not critical
	Acknowledged bool // its target was paused meanwhile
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

// sortHistory pairs the beginning and the end of each trouble.
func sortHistory(list []health.HistoryEntry) (p past) {
	open := map[health.Key]int{} // the index of each trouble that is not over
	for _, h := range list {
		part, _, _ := strings.Cut(h.Detail, ": ")
		key := *cmp.Or(h.Incident, &health.Key{Component: part, Level: health.Critical})
		switch h.Kind {
		case "trouble":
			open[key] = len(p.Troubles)
			p.Troubles = append(p.Troubles, trouble{From: h.At, Why: h.Detail, Degraded: key.Level == health.Degraded, part: key.Component})
			continue
		case "recovered":
			if i, ok := open[key]; ok {
				p.Troubles[i].To = h.At
				delete(open, key)
			}
			continue
		case "started", "stopped": // a trouble of an earlier version ended with its process
			maps.DeleteFunc(open, func(k health.Key, _ int) bool { return k.Kind == "" })
		case "paused":
			for k, i := range open {
				if k.Component == health.ConsumerComponent(h.Consumer) && h.Detail != health.GoneReason {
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

// detail returns the text shown for a history entry.
func detail(h health.HistoryEntry) string {
	var q consumer.ResetRequest
	if h.Kind != "reset" || json.Unmarshal([]byte(h.Detail), &q) != nil {
		return h.Detail
	}
	return strings.TrimSuffix("to "+q.To+", "+q.Reason, ", ")
}

// Cause returns the text of the trouble. That of a target or consumer already has its name.
func (t trouble) Cause() string { return health.ShortenConsumerPrefix(t.part, t.Why) }
