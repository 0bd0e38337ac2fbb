package console

import (
	"html/template"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"outlog/internal/admin"
	"outlog/internal/base/private"
	"outlog/internal/base/web"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/maintenance/delivery"
)

// deliveriesPage lists the deliveries of all targets.
type deliveriesPage struct {
	Query   url.Values
	Targets []string
	List    []delivery.Delivery
	Next    template.URL // the query string of the next page, or "" on the last page
	Wrong   string       // why a filter is invalid
}

// filterFields are the fields of the page's form.
var filterFields = []string{"state", "target", "type", "status", "since", "until"}

// maxDeliveriesOffset limits how far the list can be paged.
const mostSkipped = 10_000

// Filters returns the page's filters as a query string.
func (p deliveriesPage) Filters() string {
	q := url.Values{}
	for _, field := range filterFields {
		q.Set(field, strings.TrimSpace(p.Query.Get(field)))
	}
	return q.Encode()
}

// States returns the choices for the field state, apart from the default.
func (deliveriesPage) States() []delivery.State {
	return []delivery.State{delivery.Failing, delivery.Dead, delivery.Waiting, delivery.Delivered}
}

// Failed reports whether the list has failing or dead deliveries.
func (p deliveriesPage) Failed() bool {
	return len(p.List) > 0 && (p.List[0].State == delivery.Failing || p.List[0].State == delivery.Dead)
}

func (c *console) deliveries(w http.ResponseWriter, r *http.Request) {
	ctx := r.Context()
	db := c.node.Store()
	p := deliveriesPage{Query: r.URL.Query()}
	var err error
	if p.Targets, err = consumerstate.Names(ctx, private.Reader(db)); err != nil {
		c.fail(w, r, err)
		return
	}

	skip, _ := strconv.Atoi(p.Query.Get("skip"))
	page := delivery.Page{
		Consumer: p.Query.Get("target"),
		State:    delivery.State(p.Query.Get("state")),
		Offset:   min(max(skip, 0), mostSkipped),
		Limit:    2*deliveriesPerPage + 1, // The extra row shows whether there is a next page.
	}
	if page.Filter, err = filterIn(p.Query, db.Now()); err != nil {
		p.Wrong = err.Error()
		c.show(w, r, http.StatusBadRequest, "deliveries", "Deliveries – outlog", p)
		return
	}

	if p.List, err = admin.ListDeliveries(ctx, db, page); err != nil {
		c.fail(w, r, err)
		return
	}
	addTargets(ctx, p.List)

	if len(p.List) == page.Limit {
		p.List = p.List[:page.Limit-1]
		if page.Offset < mostSkipped {
			p.Next = template.URL(p.Filters() + "&skip=" + strconv.Itoa(page.Offset+len(p.List)))
		}
	}
	c.show(w, r, http.StatusOK, "deliveries", "Deliveries – outlog", p)
}

// parseFilter parses the form fields type, status, since and until.
func filterIn(fields url.Values, now time.Time) (f delivery.Filter, err error) {
	f.Type = strings.TrimSpace(fields.Get("type"))
	if status := strings.TrimSpace(fields.Get("status")); status != "" {
		if f.LowestStatus, f.HighestStatus, err = admin.ParseStatus(status); err != nil {
			return f, web.BadRequest("status:", err.Error())
		}
	}

	f.Since, f.Until, err = periodIn(fields, now)
	return f, err
}
