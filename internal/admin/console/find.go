package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"html/template"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"outlog/internal/admin"
	"outlog/internal/base/web"
	"outlog/internal/deliver/document"
	"outlog/internal/source/intake"
	"outlog/outbox"
	"outlog/store"
)

// finding is the page that searches for events.
type finding struct {
	Query  url.Values
	Events []listed // newest first

	// IsLookup is true if the field q identified the events, and false after a search.
	Named bool

	// Row is a held row that has q as its id, or nil.
	Row *intake.HeldRow

	// ListCommands has, for each aggregate whose list is truncated, the command that lists it all.
	Cut []string

	Next  template.URL // the query string of the next page, or "" on the last page
	Wrong string       // why the search failed
}

func (f *finding) get(name string) string { return strings.TrimSpace(f.Query.Get(name)) }

// SearchText returns the content of the search box.
func (f *finding) Text() string { return cmp.Or(f.get("q"), f.Query.Get("text")) }

func (c *console) find(w http.ResponseWriter, r *http.Request) {
	f := &finding{Query: r.URL.Query()}
	ctx := r.Context()
	db := c.node.Store()

	search := f.search
	hasFilters := f.get("type") != "" || f.get("since") != "" || f.get("until") != ""
	if f.get("q") != "" && !hasFilters {
		search = f.named
	}
	events, err := search(ctx, db)

	status := http.StatusOK
	_, isInputError := errors.AsType[*web.InputError](err)
	switch {
	case errors.Is(err, outbox.ErrNotFound):
		status = http.StatusNotFound
		f.Wrong = err.Error()
	case isInputError:
		status = http.StatusBadRequest
		f.Wrong = err.Error()
	case err != nil:
		c.fail(w, r, err)
		return
	default:
		identifiesOneEvent := f.Named && len(events) == 1 && f.Row == nil
		if identifiesOneEvent {
			web.SeeOther(w, "event/"+url.PathEscape(events[0].EventID))
			return
		}
		if f.Events, err = withStates(ctx, db, events); err != nil {
			c.fail(w, r, err)
			return
		}
	}

	c.show(w, r, status, "find", cmp.Or(f.get("q"), "Events")+" – outlog", f)
}

// lookup returns the events that the field q identifies, newest first, and sets Row. If q
// identifies neither an event nor a held row, lookup falls back to a search.
func (f *finding) named(ctx context.Context, db *store.DB) (events []document.Event, err error) {
	term := f.get("q")
	row, hasRow, err := admin.FindRow(ctx, db, term)
	if err != nil {
		return nil, err
	}
	if hasRow {
		f.Row = &row
	}

	records, truncated, err := admin.Named(ctx, db, term)
	if errors.Is(err, outbox.ErrNotFound) {
		if hasRow {
			return nil, nil
		}
		return f.searchTypeThenText(ctx, db, term, err)
	}
	if err != nil {
		return nil, err
	}

	f.Named = true
	slices.SortFunc(records, func(a, b outbox.Record) int { return cmp.Compare(b.Position, a.Position) })
	for i := range records {
		events = append(events, document.NewEvent(&records[i], false))
	}
	for _, aggregate := range truncated {
		f.Cut = append(f.Cut, admin.ListCommand(aggregate))
	}
	return events, nil
}

// searchTypeThenText searches for term as an event type, and then as text. It sets Query to the
// search that ran last. If the whole log has no match, it returns an error that wraps lookupErr.
func (f *finding) searchTypeThenText(
	ctx context.Context, db *store.DB, term string, lookupErr error,
) ([]document.Event, error) {
	f.Query = url.Values{"type": {term}}
	events, err := f.search(ctx, db)
	if err != nil {
		return nil, err
	}
	if len(events) > 0 {
		return events, nil
	}

	f.Query = url.Values{"q": {term}}
	f.Next = ""
	events, err = f.search(ctx, db)
	if err != nil {
		return nil, err
	}
	if len(events) == 0 && f.Next == "" {
		return nil, fmt.Errorf("%w, and no event contains it", lookupErr)
	}
	return events, nil
}

// search returns the events that match the form's fields. It sets NextQuery if older events
// remain to be searched.
func (f *finding) search(ctx context.Context, db *store.DB) (events []document.Event, err error) {
	s := admin.Search{Type: f.get("type"), Text: f.Text()}
	s.Before, _ = strconv.ParseInt(f.get("before"), 10, 64)
	if s.Since, s.Until, err = periodIn(f.Query, db.Now()); err != nil {
		return nil, err
	}

	found, err := s.Find(ctx, db)
	if found.Next > 0 {
		next := url.Values{"before": {strconv.FormatInt(found.Next, 10)}}
		next.Set("text", f.Text())
		for _, field := range []string{"type", "since", "until"} {
			next.Set(field, f.Query.Get(field))
		}
		f.Next = template.URL(next.Encode())
	}
	return found.Events, err
}

// parsePeriod parses the form fields since and until. A time is zero if its field is empty.
func periodIn(fields url.Values, now time.Time) (since, until time.Time, err error) {
	for field, at := range map[string]*time.Time{"since": &since, "until": &until} {
		if text := strings.TrimSpace(fields.Get(field)); text != "" {
			if *at, err = admin.ParseSince(text, now); err != nil {
				return since, until, web.BadRequest(field+":", err.Error())
			}
		}
	}

	// The lists show whole seconds, so until includes all of its second.
	if !until.IsZero() && until.Nanosecond() == 0 {
		until = until.Add(time.Second - time.Microsecond)
	}
	return since, until, nil
}
