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
// These are its invariants, and the tests that check them:
//
//  1. Every event that the query selects is sent once, in log order, even if the client reconnects
//     with the last id that it has received. If events were pruned meanwhile, the client gets an
//     error (TestFeed, TestResume).
//  2. A slow client does not harm others. It holds no snapshot or database connection during a
//     write, its buffer is bounded, and it is eventually disconnected (TestSlowClient).
//  3. Only one client at a time reads and encodes events, so all clients together use one database
//     connection and one core (TestClientsShareOneReader).
//  4. A shutdown does not wait for clients (TestShutdownDoesNotWaitForClients).
type feed struct {
	db   *store.DB
	log  *outbox.Log
	seat chan struct{} // This semaphore limits the number of clients.
	turn chan struct{} // This semaphore lets one client at a time read the log.

	patience time.Duration // A client must receive each chunk of its response within this time.
	beat     time.Duration
}

const (
	clients  = 64
	patience = 10 * time.Second
	beat     = 15 * time.Second
)

func newFeed(db *store.DB, log *outbox.Log) *feed {
	return &feed{
		db:       db,
		log:      log,
		seat:     make(chan struct{}, clients),
		turn:     make(chan struct{}, 1),
		patience: patience,
		beat:     beat,
	}
}

// Routes adds to mux GET /events, with the parameters after, after_id, since, type,
// aggregate, limit, follow and payload, and GET /events/{id}, the history of one
// event.
func (f *feed) Routes(mux *http.ServeMux) {
	mux.HandleFunc("GET /events", f.serve)
	mux.HandleFunc("GET /events/{id}", f.explain)
}

// serveExplanation handles GET /events/{id}.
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

// serveEvents handles GET /events.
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
		askToRetry(w, q, 5*time.Second, fmt.Sprintf("%d clients are already reading events", cap(f.seat)))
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
		detail := fmt.Sprintf("the log was restored or recovered, and does not have this event at position %d; "+
			"read it again from the beginning", q.lastRead.position)
		web.Problem(w, http.StatusGone, "", detail, "after_id")
		return
	}

	read := f.log.NewReader
	if q.follow {
		read = f.log.Resume
	}
	c := &client{feed: f, query: q, reader: read(q.after, q.filter)}

	// The first page is read before the headers are sent, so that an error can set the status.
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
		// Abort the connection, so that the client does not mistake the response for a complete one.
		panic(http.ErrAbortHandler)
	}
}

// isLogReplaced reports whether the last event that a client has read is no longer at its position.
// If that position was pruned, the log is assumed to be the same.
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

// askToRetry responds with a request to try again after a delay. A client of server-sent events gets
// status 200, because a browser's EventSource never reconnects after any other status.
func askToRetry(w http.ResponseWriter, q query, delay time.Duration, reason string) {
	if !q.sse {
		w.Header().Set("Retry-After", fmt.Sprint(int(delay.Seconds())))
		web.Problem(w, http.StatusServiceUnavailable, "", reason, "")
		return
	}

	q.header(w)
	oneLineReason := strings.Join(strings.Fields(reason), " ")
	fmt.Fprintf(w, ": %s\nretry: %d\n\n", oneLineReason, delay.Milliseconds())
}

// setResponseHeaders sets the headers of a response that contains events.
func (q query) header(w http.ResponseWriter) {
	contentType := "application/x-ndjson"
	if q.sse {
		contentType = "text/event-stream"
	}

	h := w.Header()
	h.Set("Content-Type", contentType)
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("X-Accel-Buffering", "no") // nginx would otherwise delay events until its buffer is full.
}
