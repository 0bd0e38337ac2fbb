package console

import (
	"cmp"
	"context"
	"errors"
	"html/template"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"outlog/internal/admin"
	"outlog/internal/admin/web"
	"outlog/internal/deliver/document"
	"outlog/internal/source/intake"
	"outlog/outbox"
	"outlog/store"
)

// finding is the page that searches for events.
type finding struct {
	Query  url.Values
	Events []listed     // the newest first
	Row    *intake.Held // a row with the id that is not in the log
	More   int          // later events of the named aggregates that are not listed
	Next   template.URL // the query for the next page, "" at the end
	Wrong  string       // why the search failed
}

func (f *finding) get(name string) string { return strings.TrimSpace(f.Query.Get(name)) }

func (c *console) find(w http.ResponseWriter, r *http.Request) {
	f, ctx, db := &finding{Query: r.URL.Query()}, r.Context(), c.node.Store()
	search := f.search
	if f.get("q") != "" {
		search = f.named
	}
	events, err := search(ctx, db)
	if err == nil && f.get("q") != "" && len(events) == 1 && f.Row == nil {
		web.SeeOther(w, "event/"+url.PathEscape(events[0].EventID))
		return
	}
	status := http.StatusOK
	switch {
	case err == nil:
		f.Events, err = withStates(ctx, db, events)
	case errors.Is(err, outbox.ErrNotFound):
		status, f.Wrong, err = http.StatusNotFound, err.Error(), nil
	case errors.As(err, new(*web.InputError)):
		status, f.Wrong, err = http.StatusBadRequest, err.Error(), nil
	}
	if err != nil {
		c.fail(w, r, err)
		return
	}
	c.show(w, r, status, "find", cmp.Or(f.get("q"), "Events")+" – outlog", f)
}

// named returns the events that q names. If there are none, it tries q as an event type.
func (f *finding) named(ctx context.Context, db *store.DB) (events []document.Event, err error) {
	what := f.get("q")
	if row, found, err := admin.FindRow(ctx, db, what); err != nil {
		return nil, err
	} else if found {
		f.Row = &row
	}
	found, more, err := admin.Named(ctx, db, what)
	switch {
	case !errors.Is(err, outbox.ErrNotFound):
	case f.Row != nil:
		return nil, nil
	default:
		f.Query.Set("type", what)
		if events, typeErr := f.search(ctx, db); len(events) > 0 || typeErr != nil {
			f.Query.Del("q")
			return events, typeErr
		}
		f.Query.Del("type")
		f.Next = ""
	}
	slices.SortFunc(found, func(a, b outbox.Record) int { return cmp.Compare(b.Position, a.Position) })
	for i := range found {
		events = append(events, document.NewEvent(&found[i], false))
	}
	f.More = more
	return events, err
}

// search returns the events that the form's fields select.
func (f *finding) search(ctx context.Context, db *store.DB) (events []document.Event, err error) {
	s := admin.Search{Type: f.get("type"), Text: f.Query.Get("text")}
	s.Before, _ = strconv.ParseInt(f.get("before"), 10, 64)
	for field, at := range map[string]*time.Time{"since": &s.Since, "until": &s.Until} {
		if text := f.get(field); text != "" {
			if *at, err = admin.ParseSince(text, db.Now()); err != nil {
				return nil, web.Refuse(field+":", err.Error())
			}
		}
	}
	if !s.Until.IsZero() && s.Until.Nanosecond() == 0 { // the list shows whole seconds
		s.Until = s.Until.Add(time.Second - time.Microsecond)
	}
	found, err := s.Find(ctx, db)
	if found.Next > 0 {
		next := url.Values{"before": {strconv.FormatInt(found.Next, 10)}}
		for _, field := range []string{"type", "text", "since", "until"} {
			next.Set(field, f.Query.Get(field))
		}
		f.Next = template.URL(next.Encode())
	}
	return found.Events, err
}
