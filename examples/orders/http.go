package orders

import (
	"context"
	"errors"
	"mime"
	"net/http"
	"strings"

	"outlog/node"
	"outlog/store"
)

const (
	maxBodyBytes      = 1 << 20
	keyHeader         = "Idempotency-Key"
	retryAfterSeconds = "1"
)

// Routes adds the service to mux:
//
//	POST /orders              201 Receipt
//	POST /orders/{id}/cancel  200 Receipt
//	GET  /orders/{id}         200 View; ?wait=2s waits for the consumers
//
// Errors are returned as problem documents.
func (s *Service) Routes(mux *http.ServeMux) {
	mux.HandleFunc("POST /orders", s.servePlace)
	mux.HandleFunc("POST /orders/{id}/cancel", s.serveCancel)
	mux.HandleFunc("GET /orders/{id}", s.serveShow)
}

func (s *Service) servePlace(w http.ResponseWriter, r *http.Request) {
	receipt, err := s.placeFromRequest(w, r)
	s.respond(w, r, http.StatusCreated, receipt, err)
}

func (s *Service) placeFromRequest(w http.ResponseWriter, r *http.Request) (Receipt, error) {
	key, err := idempotencyKey(r)
	if err != nil {
		return Receipt{}, err
	}
	if err := checkContentType(r); err != nil {
		return Receipt{}, err
	}

	body, err := readBody(w, r, maxBodyBytes, "body")
	if err != nil {
		return Receipt{}, err
	}
	order, err := parseOrder(body)
	if err != nil {
		return Receipt{}, err
	}

	return s.Place(r.Context(), key, order)
}

func (s *Service) serveCancel(w http.ResponseWriter, r *http.Request) {
	receipt, err := s.cancelFromRequest(w, r)
	s.respond(w, r, http.StatusOK, receipt, err)
}

func (s *Service) cancelFromRequest(w http.ResponseWriter, r *http.Request) (Receipt, error) {
	key, err := idempotencyKey(r)
	if err != nil {
		return Receipt{}, err
	}

	body, err := readBody(w, r, maxBodyBytes, "body")
	if err != nil {
		return Receipt{}, err
	}
	if len(body) > 0 {
		if err := checkContentType(r); err != nil {
			return Receipt{}, err
		}
	}
	if err := checkEmptyBody(body); err != nil {
		return Receipt{}, err
	}

	return s.Cancel(r.Context(), key, r.PathValue("id"))
}

func (s *Service) serveShow(w http.ResponseWriter, r *http.Request) {
	id := r.PathValue("id")
	if err := s.waitIfRequested(r, id); err != nil {
		s.writeError(w, r, err)
		return
	}

	view, err := s.Show(r.Context(), id)
	s.respond(w, r, http.StatusOK, view, err)
}

func (s *Service) respond(w http.ResponseWriter, r *http.Request, status int, v any, err error) {
	if err != nil {
		s.writeError(w, r, err)
		return
	}
	writeJSON(w, status, v)
}

// writeError responds with the status and the problem document for err.
func (s *Service) writeError(w http.ResponseWriter, r *http.Request, err error) {
	inputErr, isInput := errors.AsType[*InputError](err)
	switch {
	case isInput:
		writeProblem(w, inputErr.Status, inputErr.Error(), inputErr.Field)
	case errors.Is(err, ErrNotFound):
		writeProblem(w, http.StatusNotFound, err.Error(), "id")
	case errors.Is(err, ErrCancelled):
		writeProblem(w, http.StatusConflict, err.Error(), "id")
	case errors.Is(err, ErrKeyReused):
		writeProblem(w, http.StatusUnprocessableEntity, err.Error()+": use a new one", keyHeader)
	case store.IsUnavailable(err), errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		detail := "the database is unavailable; nothing was lost, send the request again with the same " + keyHeader
		switch {
		case errors.Is(err, node.ErrDiskBudget):
			detail = "the disk budget is used up; nothing is accepted until there is room"
		case store.IsFull(err):
			detail = "the disk is full; nothing can be written until there is space"
		}
		w.Header().Set("Retry-After", retryAfterSeconds)
		writeProblem(w, http.StatusServiceUnavailable, detail, "")
	default:
		s.log.Error("request failed", "method", r.Method, "path", r.URL.Path, "error", err)
		writeProblem(w, http.StatusInternalServerError, "see the server's log for details", "")
	}
}

// idempotencyKey returns the request's key, or "" if it has none. The header's value may be a
// quoted string, and the quotes are not part of the key.
func idempotencyKey(r *http.Request) (string, error) {
	keys := r.Header.Values(keyHeader)
	switch {
	case len(keys) == 0:
		return "", nil
	case len(keys) > 1:
		return "", badRequest(keyHeader, "must not be repeated")
	}

	key := keys[0]
	if inner, ok := strings.CutPrefix(key, `"`); ok {
		if inner, ok = strings.CutSuffix(inner, `"`); !ok {
			return "", badRequest(keyHeader, "begins with a quote and does not end with one")
		}
		key = strings.NewReplacer(`\\`, `\`, `\"`, `"`).Replace(inner)
	}

	if key == "" {
		return "", badRequest(keyHeader, "must not be empty")
	}
	return key, nil
}

// checkContentType accepts only JSON, because a page of another origin can send a form without
// a preflight request.
func checkContentType(r *http.Request) error {
	errUnsupported := &InputError{
		Status: http.StatusUnsupportedMediaType,
		Field:  "Content-Type",
		Reason: "must be application/json, in UTF-8",
	}

	mediaType, params, err := mime.ParseMediaType(r.Header.Get("Content-Type"))
	if err != nil {
		return errUnsupported
	}

	charset, hasCharset := params["charset"]
	isUTF8 := !hasCharset || strings.EqualFold(charset, "utf-8")
	if mediaType != "application/json" || !isUTF8 {
		return errUnsupported
	}
	return nil
}
