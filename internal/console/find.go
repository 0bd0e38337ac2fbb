package console

import (
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"outlog/internal/admin"
	"outlog/internal/web"
)

// finding is the page that looks for events.
type finding struct {
	Query url.Values
	admin.Found
	More int    // events of the named aggregates that are not listed
	Next string // the query for the next page, "" at the end
}

func (c *console) find(w http.ResponseWriter, r *http.Request) {
	f := finding{Query: r.URL.Query()}
	get := func(name string) string { return strings.TrimSpace(f.Query.Get(name)) }
	if what := get("q"); what != "" {
		found, more, err := admin.Named(r.Context(), c.node.Store(), what)
		if err != nil {
			c.fail(w, r, err)
			return
		}
		if len(found) == 1 && more == 0 {
			web.SeeOther(w, "event/"+url.PathEscape(found[0].EventID))
			return
		}
		for i := range found {
			f.Events = append(f.Events, admin.NewEvent(&found[i], false))
		}
		f.More = more
		c.show(w, r, http.StatusOK, "find", what+" – outlog", f)
		return
	}
	s := admin.Search{Type: get("type"), Text: f.Query.Get("text")}
	s.Before, _ = strconv.ParseInt(get("before"), 10, 64)
	for field, at := range map[string]*time.Time{"since": &s.Since, "until": &s.Until} {
		var err error
		if text := get(field); text != "" {
			if *at, err = admin.ParseSince(text, c.node.Store().Now()); err != nil {
				c.fail(w, r, web.Refuse(field, err.Error()))
				return
			}
		}
	}
	var err error
	if f.Found, err = s.Find(r.Context(), c.node.Store()); err != nil {
		c.fail(w, r, err)
		return
	}
	if f.Found.Next > 0 {
		next := r.URL.Query()
		next.Set("before", strconv.FormatInt(f.Found.Next, 10))
		f.Next = next.Encode()
	}
	c.show(w, r, http.StatusOK, "find", "Find events – outlog", f)
}
