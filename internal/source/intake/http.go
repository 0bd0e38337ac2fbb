package intake

import (
	"context"
	"errors"
	"log/slog"
	"net/http"

	"outlog/internal/admin/web"
	"outlog/outbox"
	"outlog/store"
)

// Bounds of a request.
const (
	maxBody   = 16 << 20
	maxEvents = 1000
)

// PostAnswer is the body of an answer with status 200: one receipt for each event, in the
// order of the request.
type PostAnswer struct {
	Events []PostReceipt `json:"events"`
}

// PostHandler answers POST /events on mux. db must have been opened with Migrations.
func PostHandler(mux *http.ServeMux, db *store.DB, log *outbox.Log, logger *slog.Logger) {
	mux.HandleFunc("POST /events", func(w http.ResponseWriter, r *http.Request) {
		events, err := read(w, r)
		if err == nil {
			var receipts []PostReceipt
			if receipts, err = Post(r.Context(), db, log, events); err == nil {
				web.JSON(w, http.StatusOK, PostAnswer{receipts})
				return
			}
		}
		fail(w, r, logger, err)
	})
}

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
