package ops

import (
	"cmp"
	"fmt"
	"mime"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"outlog/internal/admin"
	"outlog/internal/base/web"
	"outlog/outbox"
)

// feedQuery holds the parameters of GET /events.
type feedQuery struct {
	after          int64
	lastRead       eventRef // Its id is "" without after_id.
	filter         outbox.Filter
	limit          int // Zero means no limit.
	follow         bool
	includePayload bool
	isSSE          bool
}

type eventRef struct {
	position int64
	id       string
}

// parseFeedQuery parses a request, or returns a *web.InputError.
func parseFeedQuery(r *http.Request, now time.Time) (query feedQuery, err error) {
	query.includePayload = true
	params, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return query, web.BadRequest("query", err.Error())
	}

	query.isSSE = accepts(r, "text/event-stream")
	query.follow = query.isSSE
	for name, values := range params {
		parse, ok := query.parameterParsers(now)[name]
		if !ok {
			return query, web.BadRequest(name,
				"is not a known parameter; use after, after_id, since, type, aggregate, limit, follow or payload")
		}
		if err := parse(values[len(values)-1]); err != nil {
			return query, web.BadRequest(name, err.Error())
		}
	}

	// Last-Event-ID overrides after, because a browser reconnects with its original URL.
	afterInURL := query.after
	if id := r.Header.Get("Last-Event-ID"); id != "" {
		if err := numberParser(&query.after)(id); err != nil {
			return query, web.BadRequest("Last-Event-ID", err.Error())
		}
	}

	// after_id names the event at the URL's position, even if Last-Event-ID has moved on since.
	query.lastRead.position = cmp.Or(afterInURL, query.after)
	if query.lastRead.id != "" && query.lastRead.position == 0 {
		return query, web.BadRequest("after_id", "requires after, the position of that event")
	}
	return query, nil
}

// parameterParsers returns, for each URL parameter, a function that parses its value into q.
func (q *feedQuery) parameterParsers(now time.Time) map[string]func(string) error {
	return map[string]func(string) error{
		"after":    numberParser(&q.after),
		"after_id": func(s string) error { q.lastRead.id = s; return nil },
		"limit":    numberParser(&q.limit),
		"type":     func(s string) error { q.filter.Type = s; return nil },
		"follow":   boolParser(&q.follow),
		"payload":  boolParser(&q.includePayload),
		"aggregate": func(s string) (err error) {
			q.filter.Aggregate, err = admin.ParseAggregate(s)
			return err
		},
		"since": func(s string) (err error) {
			q.filter.Since, err = admin.ParseSince(s, now)
			return err
		},
	}
}

// numberParser returns a function that parses a non-negative integer, and stores it in *into.
func numberParser[N int | int64](into *N) func(string) error {
	return func(s string) error {
		n, err := strconv.ParseInt(s, 10, 64)
		if err != nil {
			return fmt.Errorf("%q is not a valid integer", s)
		}
		if n < 0 {
			return fmt.Errorf("%q must not be negative", s)
		}
		*into = N(n)
		return nil
	}
}

func boolParser(into *bool) func(string) error {
	return func(s string) (err error) {
		if *into, err = strconv.ParseBool(s); err != nil {
			return fmt.Errorf("%q is neither true nor false", s)
		}
		return nil
	}
}

// accepts reports whether the Accept header names a media type, with a weight above 0.
func accepts(r *http.Request, mediaType string) bool {
	for _, list := range r.Header.Values("Accept") {
		for part := range strings.SplitSeq(list, ",") {
			acceptedType, params, err := mime.ParseMediaType(part)
			if err != nil {
				continue
			}
			if acceptedType != mediaType {
				continue
			}

			weight, err := strconv.ParseFloat(params["q"], 64)
			if err != nil {
				return true // The default weight is 1.
			}
			return weight > 0
		}
	}
	return false
}
