package ops

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"outlog/internal/admin"
	"outlog/internal/base/private"
	"outlog/internal/base/web"
	"outlog/outbox"
	"outlog/store"
)

// feed serves the log over HTTP: GET /events as NDJSON or, for clients that accept
// text/event-stream, as server-sent events.
//
// Its invariants, each with its guard:
//
//  1. Every event that the query selects is sent once, in log order, also to a
//     client that comes back with the id of the last one it got; one that comes
//     back too late is told so (TestFeed, TestResume).
//  2. A slow client harms no other: it holds no snapshot and no connection of the
//     database while it is written to, what is kept for it is bounded, and it is cut
//     off (TestSlowClient).
//  3. Clients take turns in reading and encoding, so that together they use one
//     database reader and one core (TestTurns), and a stop does not
//     wait for them (TestStop).
type feed struct {
	db   *store.DB
	log  *outbox.Log
	seat chan struct{} // one for each client that is served
	turn chan struct{} // capacity 1: held by the client that reads the log

	patience time.Duration // time for a client to read what it is sent
	beat     time.Duration // between keep-alives
}

const (
	clients  = 64
	patience = 10 * time.Second
	beat     = 15 * time.Second
)

// newFeed returns a feed of a log.
func newFeed(db *store.DB, log *outbox.Log) *feed {
	return &feed{db: db, log: log, seat: make(chan struct{}, clients), turn: make(chan struct{}, 1), patience: patience, beat: beat}
}

// Routes adds to mux GET /events, with the parameters after, after_id, since, type,
// aggregate, limit, follow and payload, and GET /events/{id}, the history of one
// event.
func (f *feed) Routes(mux *http.ServeMux) {
	mux.HandleFunc("GET /events", f.serve)
	mux.HandleFunc("GET /events/{id}", f.explain)
}

func (f *feed) explain(w http.ResponseWriter, r *http.Request) {
	x, err := admin.ExplainEvent(r.Context(), f.db, r.PathValue("id"))
	switch {
	case errors.Is(err, outbox.ErrNotFound):
		web.Problem(w, http.StatusNotFound, "", err.Error(), "id")
	case err != nil:
		w.Header().Set("Retry-After", "1")
		web.Problem(w, http.StatusServiceUnavailable, "", err.Error(), "")
	default:
		web.JSON(w, http.StatusOK, x)
	}
}

func (f *feed) serve(w http.ResponseWriter, r *http.Request) {
	q, err := parse(r, f.db.Now())
	if bad, ok := errors.AsType[*web.InputError](err); ok {
		web.Problem(w, bad.Status, "", bad.Reason, bad.Field)
		return
	}
	select {
	case f.seat <- struct{}{}:
		defer func() { <-f.seat }()
	default:
		askToRetry(w, q, 5*time.Second, fmt.Sprintf("%d clients read events already", cap(f.seat)))
		return
	}
	ctx, release := web.UntilStop(r.Context())
	defer release()

	replaced, err := f.isReplaced(ctx, q.lastRead)
	if err != nil {
		askToRetry(w, q, time.Second, err.Error())
		return
	}
	if replaced {
		detail := fmt.Sprintf("the log was restored or recovered, and does not have this event at position %d; read it again from the beginning", q.lastRead.position)
		web.Problem(w, http.StatusGone, "", detail, "after_id")
		return
	}

	read := f.log.NewReader
	if q.follow {
		read = f.log.Resume
	}
	c := &client{feed: f, query: q, reader: read(q.after, q.filter)}
	err = c.next(ctx)
	switch {
	case errors.Is(err, outbox.ErrPruned):
		web.Problem(w, http.StatusGone, "", err.Error(), "after")
		return
	case err != nil:
		askToRetry(w, q, time.Second, err.Error())
		return
	}
	q.header(w)
	if r.Method == http.MethodHead {
		return
	}
	if err := c.stream(ctx, w); err != nil {
		panic(http.ErrAbortHandler) // so that it does not look like the end
	}
}

// isReplaced reports whether the log contradicts the last event that a client has read. A pruned
// position contradicts nothing.
func (f *feed) isReplaced(ctx context.Context, lastRead eventRef) (replaced bool, err error) {
	const query = `
		SELECT coalesce((SELECT event_id <> ?2 FROM outbox WHERE position = ?1), ?1 > pruned_through)
		FROM outlog_meta`

	if lastRead.id == "" {
		return false, nil
	}
	err = private.Reader(f.db).QueryRowContext(ctx, query, lastRead.position, lastRead.id).Scan(&replaced)
	return replaced, err
}

// askToRetry asks a client to come back after a delay. A browser's EventSource does so only
// after an answer with status 200: any other ends it for good.
func askToRetry(w http.ResponseWriter, q query, delay time.Duration, reason string) {
	if !q.sse {
		w.Header().Set("Retry-After", fmt.Sprint(int(delay.Seconds())))
		web.Problem(w, http.StatusServiceUnavailable, "", reason, "")
		return
	}
	q.header(w)
	fmt.Fprintf(w, ": %s\nretry: %d\n\n", strings.Join(strings.Fields(reason), " "), delay.Milliseconds())
}

// header sets the header fields of an answer with events.
func (q query) header(w http.ResponseWriter) {
	h := w.Header()
	h.Set("Content-Type", map[bool]string{true: "text/event-stream", false: "application/x-ndjson"}[q.sse])
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("X-Accel-Buffering", "no") // nginx would keep events back until it has a page of them
}
