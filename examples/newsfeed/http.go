package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"mime"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"outlog/store"
)

// Limits of what clients may send.
const (
	maxBody    = 10_000
	maxRequest = 64 << 10
	maxName    = 64
	maxLimit   = 100
)

// Routes adds the service to mux:
//
//	POST   /posts                         201 Entry
//	DELETE /posts/{id}                    204
//	PUT    /follows/{follower}/{followee} 204
//	DELETE /follows/{follower}/{followee} 204
//	GET    /feed/{user}?before=&limit=    200 {"entries": […], "next": 0}
//
// Errors are returned as problem documents.
func (f *Feed) Routes(mux *http.ServeMux) {
	mux.HandleFunc("POST /posts", f.servePost)
	mux.HandleFunc("DELETE /posts/{id}", f.serveDelete)
	mux.HandleFunc("PUT /follows/{follower}/{followee}", f.serveFollow(f.Follow))
	mux.HandleFunc("DELETE /follows/{follower}/{followee}", f.serveFollow(f.Unfollow))
	mux.HandleFunc("GET /feed/{user}", f.serveFeed)
}

func (f *Feed) servePost(w http.ResponseWriter, r *http.Request) {
	var in struct {
		AuthorID string `json:"author_id"`
		Body     string `json:"body"`
	}
	err := decode(w, r, &in)
	if err == nil {
		err = errors.Join(checkName("author_id", in.AuthorID), checkText(in.Body))
	}
	if err != nil {
		fail(w, err)
		return
	}

	e, err := f.Post(r.Context(), in.AuthorID, in.Body)
	if err != nil {
		fail(w, err)
		return
	}

	w.Header().Set("Location", fmt.Sprintf("/posts/%d", e.PostID))
	writeJSON(w, http.StatusCreated, e)
}

func (f *Feed) serveDelete(w http.ResponseWriter, r *http.Request) {
	id, err := checkID("id", r.PathValue("id"))
	if err == nil {
		err = f.Delete(r.Context(), id)
	}
	done(w, err)
}

// followHandler returns the HTTP handler for action, which is Follow or Unfollow.
func (f *Feed) serveFollow(do func(ctx context.Context, follower, followee string) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		follower, followee := r.PathValue("follower"), r.PathValue("followee")
		err := errors.Join(checkName("follower", follower), checkName("followee", followee))
		if err == nil && follower == followee {
			err = &InputError{Status: http.StatusUnprocessableEntity, Field: "followee", Reason: "must be another user"}
		}
		if err == nil {
			err = do(r.Context(), follower, followee)
		}
		done(w, err)
	}
}

func (f *Feed) serveFeed(w http.ResponseWriter, r *http.Request) {
	user := r.PathValue("user")
	before, limit, err := pageOf(r.URL.Query())
	if err = errors.Join(checkName("user", user), err); err != nil {
		fail(w, err)
		return
	}

	entries, next, err := f.Read(r.Context(), user, before, limit)
	if err != nil {
		fail(w, err)
		return
	}

	writeJSON(w, http.StatusOK, struct {
		Entries []Entry `json:"entries"`
		Next    int64   `json:"next"`
	}{entries, next})
}

// parsePaging parses the query parameters "before" and "limit", and rejects all others.
func pageOf(q url.Values) (before int64, limit int, err error) {
	limit = 20
	for name, values := range q {
		switch {
		case name != "before" && name != "limit":
			return 0, 0, refuse(name, "is not known")
		case len(values) > 1:
			return 0, 0, refuse(name, "is there twice")
		case values[0] == "": // An empty value means the default.
			continue
		case name == "before":
			before, err = checkID(name, values[0])
		default:
			if limit, err = strconv.Atoi(values[0]); err != nil || limit < 1 || limit > maxLimit {
				err = refuse(name, fmt.Sprintf("must be 1 to %d", maxLimit))
			}
		}
		if err != nil {
			return 0, 0, err
		}
	}
	return before, limit, nil
}

func checkID(field, text string) (int64, error) {
	id, err := strconv.ParseInt(text, 10, 64)
	if err != nil || id < 1 || strconv.FormatInt(id, 10) != text {
		return 0, refuse(field, "must be the post_id of a post")
	}
	return id, nil
}

// checkName accepts only user names that can be a segment of a URL path without escaping.
func checkName(field, name string) error {
	plain := strings.IndexFunc(name, func(r rune) bool {
		allowed := unicode.IsLetter(r) || unicode.IsDigit(r) || strings.ContainsRune("-_.", r)
		return r > unicode.MaxASCII || !allowed
	}) < 0
	if name == "" || len(name) > maxName || !plain || strings.Trim(name, ".") == "" {
		return refuse(field, fmt.Sprintf("must be 1 to %d of a-z, A-Z, 0-9, '-', '_' and '.'", maxName))
	}
	return nil
}

func checkText(body string) error {
	if strings.TrimSpace(body) == "" || len(body) > maxBody || strings.ContainsRune(body, 0) {
		return refuse("body", fmt.Sprintf("must be text of 1 to %d bytes", maxBody))
	}
	return nil
}

// decodeJSON decodes the request's body into dest. It rejects unknown fields and trailing data.
func decode(w http.ResponseWriter, r *http.Request, into any) error {
	if media, _, err := mime.ParseMediaType(r.Header.Get("Content-Type")); err != nil || media != "application/json" {
		return &InputError{Status: http.StatusUnsupportedMediaType, Field: "Content-Type", Reason: "must be application/json"}
	}

	body, err := readBody(w, r, maxRequest, "request")
	if err != nil {
		return err
	}
	if !utf8.Valid(body) {
		return refuse("request", "is not UTF-8")
	}

	d := json.NewDecoder(strings.NewReader(string(body)))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		return refuse("request", "is not the JSON document that is wanted: "+err.Error())
	}
	if _, err := d.Token(); err != io.EOF {
		return refuse("request", "continues after its JSON document")
	}
	return nil
}

// writeResult responds with 204 No Content, or with the problem document for err.
func done(w http.ResponseWriter, err error) {
	if err != nil {
		fail(w, err)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

func fail(w http.ResponseWriter, err error) {
	input, isInput := errors.AsType[*InputError](err)
	switch {
	case isInput:
		writeProblem(w, input.Status, input.Error(), input.Field)
	case errors.Is(err, ErrNotFound):
		writeProblem(w, http.StatusNotFound, ErrNotFound.Error(), "id")
	case store.IsUnavailable(err), errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		w.Header().Set("Retry-After", "1")
		writeProblem(w, http.StatusServiceUnavailable, "the database does not answer now; nothing was stored", "")
	default:
		slog.Error("request failed", "error", err)
		writeProblem(w, http.StatusInternalServerError, "the log says more", "")
	}
}
