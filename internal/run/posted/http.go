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

// Limits on requests.
const (
	maxBodyBytes = 16 << 20
	maxEvents    = 1000

	// maxAttributes applies to one event, and is more than would fit into an event's headers.
	maxAttributes      = 4096
	maxBatchAttributes = 200_000

	// maxBytesInFlight limits the total size of the requests that are processed at the same time.
	// Further requests wait for up to capacityTimeout.
	maxBytesInFlight = maxBodyBytes + maxBodyBytes/2
	capacityTimeout  = 10 * time.Second

	// replicaTimeout is how long a request waits for the replica, if deliveries are held.
	replicaTimeout = 5 * time.Second

	retryAfterSeconds = "1"
)

// Response is the body of a successful response. It has one receipt for each event, in the order
// of the request.
type Response struct {
	Events []Receipt `json:"events"`
}

// RegisterHandler serves POST /events on mux. db must have been opened with intake.Migrations.
func RegisterHandler(mux *http.ServeMux, db *store.Engine, log *outbox.Engine, logger *slog.Logger) {
	capacity := semaphore.NewWeighted(maxBytesInFlight)
	mux.HandleFunc("POST /events", func(w http.ResponseWriter, r *http.Request) {
		body := &reservingBody{
			ReadCloser:    r.Body,
			ctx:           r.Context(),
			capacity:      capacity,
			contentLength: r.ContentLength,
		}
		defer body.release()
		r.Body = body

		events, err := readEvents(w, r)
		if body.reserveErr != nil {
			// Many clients read no response until they have sent the whole request.
			_, _ = io.CopyN(io.Discard, body.ReadCloser, maxBodyBytes)
			w.Header().Set("Retry-After", retryAfterSeconds)
			web.WriteProblem(w, http.StatusServiceUnavailable, "",
				"too many large requests are in progress; send this one again", "")
			return
		}
		if err != nil {
			writeError(w, r, logger, err)
			return
		}

		receipts, err := storeAll(r.Context(), db, log, events)
		if err != nil {
			writeError(w, r, logger, err)
			return
		}
		if err := awaitReplica(r.Context(), db); err != nil {
			w.Header().Set("Retry-After", retryAfterSeconds)
			web.WriteProblem(w, http.StatusServiceUnavailable, "",
				"the events are stored, but not yet replicated; send the request again with the same ids", "")
			return
		}
		web.WriteJSON(w, http.StatusOK, Response{receipts})
	})
}

// awaitReplica returns nil once the replica has the stored events, or at once unless deliveries are held.
func awaitReplica(ctx context.Context, db *store.Engine) error {
	if db.Gate.Replica == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, replicaTimeout)
	defer cancel()
	return db.Gate.Replica.AwaitLog(ctx)
}

// unreservedBytes is how much of a request can be read without reserving capacity.
const unreservedBytes = 64 << 10

// reservingBody wraps a request body to enforce maxBytesInFlight. Once unreservedBytes have been
// read, it waits until it can reserve capacity for the whole body.
type reservingBody struct {
	io.ReadCloser
	ctx                      context.Context
	capacity                 *semaphore.Weighted
	contentLength            int64 // -1 if the length is unknown
	bytesRead, bytesReserved int64
	reserveErr               error
}

// Read reads from the body, and limits the memory that large requests use together. After the first
// unreservedBytes, it waits up to capacityTimeout to reserve the body's size from the shared limit.
func (b *reservingBody) Read(p []byte) (int, error) {
	if b.bytesRead >= unreservedBytes && b.bytesReserved == 0 {
		size := int64(maxBodyBytes)
		if b.contentLength > 0 {
			size = min(b.contentLength, size)
		}

		ctx, cancel := context.WithTimeout(b.ctx, capacityTimeout)
		defer cancel()
		if b.reserveErr = b.capacity.Acquire(ctx, size); b.reserveErr != nil {
			return 0, b.reserveErr
		}
		b.bytesReserved = size
	}

	n, err := b.ReadCloser.Read(p)
	b.bytesRead += int64(n)
	return n, err
}

func (b *reservingBody) release() { b.capacity.Release(b.bytesReserved) }

// writeError responds with the problem document for err.
func writeError(w http.ResponseWriter, r *http.Request, logger *slog.Logger, err error) {
	input, isInput := errors.AsType[*web.InputError](err)
	switch {
	case isInput:
		web.WriteProblem(w, input.Status, "", err.Error(), input.Field)
	case errors.Is(err, outbox.ErrInvalidEvent), errors.Is(err, outbox.ErrUnknownVersion):
		web.WriteProblem(w, http.StatusBadRequest, "", err.Error(), "")
	case store.IsUnavailable(err), errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		detail := "outlog cannot store events now, and `outlog status` shows why; send the request again with the same ids"
		if store.IsFull(err) {
			detail = "the disk is full; nothing can be written until there is space"
		}
		w.Header().Set("Retry-After", retryAfterSeconds)
		web.WriteProblem(w, http.StatusServiceUnavailable, "", detail, "")
	default:
		logger.Error("request failed", "method", r.Method, "path", r.URL.Path, "error", err)
		web.WriteProblem(w, http.StatusInternalServerError, "", "the server's log says more", "")
	}
}
