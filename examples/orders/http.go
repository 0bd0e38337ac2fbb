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
	mux.HandleFunc("POST /orders", s.refuseCrossSite(s.servePlace))
	mux.HandleFunc("POST /orders/{id}/cancel", s.refuseCrossSite(s.serveCancel))
	mux.HandleFunc("GET /orders/{id}", s.serveShow)
}

// ShopRoutes adds the lists, the stock and the web page to mux. Call it in addition to Routes:
//
//	GET  /orders           200, newest first; ?before=ID&limit=20
//	GET  /inventory        200; ?after=SKU&limit=20
//	PUT  /inventory/{sku}  200; the body is {"on_hand": 10}
//	GET  /shop             the page, which links to the console of ops.Routes
//	POST /shop             its forms
func (s *Service) ShopRoutes(mux *http.ServeMux) {
	mux.HandleFunc("GET /orders", s.serveList)
	mux.HandleFunc("GET /inventory", s.serveStock)
	mux.HandleFunc("PUT /inventory/{sku}", s.refuseCrossSite(s.serveSetStock))
	mux.HandleFunc("GET /shop", s.serveShop)
	mux.HandleFunc("POST /shop", s.refuseCrossSite(s.serveShopForm))
}

// refuseCrossSite refuses the requests that any website can make a browser send, such as forms. A browser
// sends JSON or an idempotency key to another site only if that site allows it with CORS.
func (s *Service) refuseCrossSite(next http.HandlerFunc) http.HandlerFunc {
	protection := http.NewCrossOriginProtection()
	return func(w http.ResponseWriter, r *http.Request) {
		mediaType, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type"))
		neededConsent := mediaType == "application/json" || r.Header.Get(keyHeader) != ""
		if !neededConsent && protection.Check(r) != nil {
			s.writeError(w, r, &InputError{Status: http.StatusForbidden, Field: "Origin", Reason: "is another website"})
			return
		}
		next(w, r)
	}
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
	p := s.problemOf(r, err)
	if p.Status == http.StatusServiceUnavailable {
		w.Header().Set("Retry-After", retryAfterSeconds)
	}
	writeDocument(w, p.Status, "application/problem+json", p)
}

// problemOf returns what a client may know about err. It logs an unexpected error instead.
func (s *Service) problemOf(r *http.Request, err error) problem {
	inputErr, isInput := errors.AsType[*InputError](err)
	switch {
	case isInput:
		return newProblem(inputErr.Status, inputErr.Error(), inputErr.Field)
	case errors.Is(err, ErrNotFound):
		return newProblem(http.StatusNotFound, err.Error(), "id")
	case errors.Is(err, ErrCancelled):
		return newProblem(http.StatusConflict, err.Error(), "id")
	case errors.Is(err, ErrKeyReused):
		return newProblem(http.StatusUnprocessableEntity, err.Error()+": use a new one", keyHeader)
	case store.IsUnavailable(err), errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		detail := "the database is unavailable; nothing was lost, send the request again with the same " + keyHeader
		switch {
		case errors.Is(err, node.ErrDiskBudget):
			detail = "the disk budget is used up; nothing is accepted until there is room"
		case store.IsFull(err):
			detail = "the disk is full; nothing can be written until there is space"
		}
		return newProblem(http.StatusServiceUnavailable, detail, "")
	default:
		s.log.Error("request failed", "method", r.Method, "path", r.URL.Path, "error", err)
		return newProblem(http.StatusInternalServerError, "see the server's log for details", "")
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
