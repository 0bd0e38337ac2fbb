package console

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"time"

	"outlog/consumer"
	"outlog/internal/engine/health"
)

// entries is how much of the history is read for the page.
const entries = 2000

// past returns the history, the latest entry first.
type past struct {
	Troubles []trouble
	Actions  []health.Happening
}

// trouble is a time in which writes or events stood still. To is zero while it lasts, and
// when the process ended before it was over.
type trouble struct {
	From, To time.Time
	Why      string
	Ongoing  bool
	part     string
}

func (c *console) history(w http.ResponseWriter, r *http.Request) {
	p, err := c.readPast(r.Context())
	if err != nil {
		c.fail(w, r, err)
		return
	}
	c.show(w, r, http.StatusOK, "history", "History – outlog", p)
}

func (c *console) readPast(ctx context.Context) (past, error) {
	list, err := health.ReadHistory(ctx, c.node.Store(), 0, entries)
	return sortPast(list), err
}

// sortPast pairs the beginning and the end of each trouble.
func sortPast(list []health.Happening) (p past) {
	open := map[string]int{} // part → its trouble that is not over
	for _, h := range list {
		part, _, _ := strings.Cut(h.Detail, ": ")
		switch h.What {
		case "trouble":
			open[part] = len(p.Troubles)
			p.Troubles = append(p.Troubles, trouble{From: h.At, Why: h.Detail, part: part})
		case "recovered":
			if i, ok := open[part]; ok {
				p.Troubles[i].To = h.At
				delete(open, part)
			}
		case "started", "stopped":
			clear(open) // it ended with its process
			fallthrough
		default:
			h.Detail = detail(h)
			p.Actions = append(p.Actions, h)
		}
	}
	for _, i := range open {
		p.Troubles[i].Ongoing = true
	}
	slices.Reverse(p.Troubles)
	slices.Reverse(p.Actions)
	return p
}

// detail returns the text shown for a history entry.
func detail(h health.Happening) string {
	var q consumer.ResetRequest
	if h.What != "reset" || json.Unmarshal([]byte(h.Detail), &q) != nil {
		return h.Detail
	}
	return strings.TrimSuffix("to "+q.To+", "+q.Reason, ", ")
}

// Cause returns the text of the trouble. That of a target or consumer already has its name.
func (t trouble) Cause() string {
	if name, ok := strings.CutPrefix(t.part, "consumer "); ok {
		return name + strings.TrimPrefix(strings.TrimPrefix(t.Why, t.part), ": "+name)
	}
	return t.Why
}
