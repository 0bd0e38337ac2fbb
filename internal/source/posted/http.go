package posted

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"time"

	"golang.org/x/sync/semaphore"

	"outlog/internal/base/web"
	"outlog/outbox"
	"outlog/store"
)

// Bounds of a request.
const (
	maxBody   = 16 << 20
	maxEvents = 1000
	// maxAttributes is more than fit into an event's headers.
	maxAttributes, maxBatchAttributes = 4096, 200_000
	// bodiesAtOnce bounds the bytes of the requests that are read and stored at the same time. Others wait.
	bodiesAtOnce = maxBody + maxBody/2
	// waitForRoom is how long they wait.
	waitForRoom = 10 * time.Second
)

// Answer is the body of an answer with status 200: one receipt for each event, in the
// order of the request.
type Answer struct {
	Events []Receipt `json:"events"`
}

// Handler answers POST /events on mux. db must have been opened with intake.Migrations.
func Handler(mux *http.ServeMux, db *store.DB, log *outbox.Log, logger *slog.Logger) {
	room := semaphore.NewWeighted(bodiesAtOnce)
	mux.HandleFunc("POST /events", func(w http.ResponseWriter, r *http.Request) {
		body := &admitted{ReadCloser: r.Body, ctx: r.Context(), room: room, size: r.ContentLength}
		defer body.release()
		r.Body = body
		events, err := read(w, r)
		if body.err != nil {
			// Many clients read no response until they have sent the whole request.
			_, _ = io.CopyN(io.Discard, body.ReadCloser, maxBody)
			w.Header().Set("Retry-After", "1") // s
			web.Problem(w, http.StatusServiceUnavailable, "", "too many large requests are in progress; send this one again", "")
			return
		}
		if err == nil {
			var receipts []Receipt
			if receipts, err = storeAll(r.Context(), db, log, events); err == nil {
				web.JSON(w, http.StatusOK, Answer{receipts})
				return
			}
		}
		fail(w, r, logger, err)
	})
}

// smallBody is how much of a request is read without room of its own.
const smallBody = 64 << 10

// admitted is a request's body that takes room for all of it before more than smallBody is read.
type admitted struct {
	io.ReadCloser
	ctx        context.Context
	room       *semaphore.Weighted
	size       int64 // -1 if it is not known
	read, held int64
	err        error // there was no room
}

func (b *admitted) Read(p []byte) (int, error) {
	if b.read >= smallBody && b.held == 0 {
		size := int64(maxBody)
		if b.size > 0 {
			size = min(b.size, size)
		}
		ctx, cancel := context.WithTimeout(b.ctx, waitForRoom)
		defer cancel()
		if b.err = b.room.Acquire(ctx, size); b.err != nil {
			return 0, b.err
		}
		b.held = size
	}
	n, err := b.ReadCloser.Read(p)
	b.read += int64(n)
	return n, err
}

func (b *admitted) release() { b.room.Release(b.held) }

// fail answers with the problem document for err.
func fail(w http.ResponseWriter, r *http.Request, logger *slog.Logger, err error) {
	input, isInput := errors.AsType[*web.InputError](err)
	switch {
	case isInput:
		web.Problem(w, input.Status, "", err.Error(), input.Field)
	case errors.Is(err, outbox.ErrInvalidEvent), errors.Is(err, outbox.ErrUnknownVersion):
		web.Problem(w, http.StatusBadRequest, "", err.Error(), "")
	case store.IsUnavailable(err), errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		detail := "outlog cannot store events now, and `outlog status` shows why; send the request again with the same ids"
		if store.IsFull(err) {
			detail = "the disk is full; nothing can be written until there is space"
		}
		w.Header().Set("Retry-After", "1") // s
		web.Problem(w, http.StatusServiceUnavailable, "", detail, "")
	default:
		logger.Error("request failed", "method", r.Method, "path", r.URL.Path, "error", err)
		web.Problem(w, http.StatusInternalServerError, "", "the server's log says more", "")
	}
}
