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

const defaultPageEntries = 20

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
	if err := decode(w, r, &in); err != nil {
		fail(w, err)
		return
	}
	if err := errors.Join(checkName("author_id", in.AuthorID), checkText(in.Body)); err != nil {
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
	if err != nil {
		fail(w, err)
		return
	}
	done(w, f.Delete(r.Context(), id))
}

// followHandler returns the HTTP handler for action, which is Follow or Unfollow.
func (f *Feed) serveFollow(do func(ctx context.Context, follower, followee string) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		follower, followee := r.PathValue("follower"), r.PathValue("followee")
		if err := errors.Join(checkName("follower", follower), checkName("followee", followee)); err != nil {
			fail(w, err)
			return
		}
		if follower == followee {
			fail(w, &InputError{
				Status: http.StatusUnprocessableEntity,
				Field:  "followee",
				Reason: "must be another user",
			})
			return
		}

		done(w, do(r.Context(), follower, followee))
	}
}

func (f *Feed) serveFeed(w http.ResponseWriter, r *http.Request) {
	user := r.PathValue("user")
	before, limit, pagingErr := pageOf(r.URL.Query())
	if err := errors.Join(checkName("user", user), pagingErr); err != nil {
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
	limit = defaultPageEntries
	for name, values := range q {
		switch {
		case name != "before" && name != "limit":
			return 0, 0, refuse(name, "is not known")
		case len(values) > 1:
			return 0, 0, refuse(name, "must not be repeated")
		case values[0] == "": // An empty value means the default.
			continue
		case name == "before":
			before, err = checkID(name, values[0])
		default:
			limit, err = parseLimit(values[0])
		}
		if err != nil {
			return 0, 0, err
		}
	}
	return before, limit, nil
}

func parseLimit(text string) (int, error) {
	errInvalid := refuse("limit", fmt.Sprintf("must be 1 to %d", maxLimit))
	limit, err := strconv.Atoi(text)
	if err != nil {
		return 0, errInvalid
	}
	if limit < 1 || limit > maxLimit {
		return 0, errInvalid
	}
	return limit, nil
}

// parsePostID accepts a positive integer without a sign or leading zeros.
func checkID(field, text string) (int64, error) {
	errInvalid := refuse(field, "must be the post_id of a post")
	id, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return 0, errInvalid
	}
	if id < 1 || strconv.FormatInt(id, 10) != text {
		return 0, errInvalid
	}
	return id, nil
}

// checkName accepts only user names that can be a segment of a URL path without escaping.
func checkName(field, name string) error {
	hasValidLength := name != "" && len(name) <= maxName
	hasForbiddenRune := strings.ContainsFunc(name, func(r rune) bool {
		isAllowed := unicode.IsLetter(r) || unicode.IsDigit(r) || strings.ContainsRune("-_.", r)
		return r > unicode.MaxASCII || !isAllowed
	})
	isOnlyDots := strings.Trim(name, ".") == ""

	if !hasValidLength || hasForbiddenRune || isOnlyDots {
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
	if !isJSON(r.Header.Get("Content-Type")) {
		return &InputError{
			Status: http.StatusUnsupportedMediaType,
			Field:  "Content-Type",
			Reason: "must be application/json",
		}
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
		return refuse("request", "is not the expected JSON document: "+err.Error())
	}
	if _, err := d.Token(); err != io.EOF {
		return refuse("request", "continues after its JSON document")
	}
	return nil
}

func isJSON(contentType string) bool {
	mediaType, _, err := mime.ParseMediaType(contentType)
	if err != nil {
		return false
	}
	return mediaType == "application/json"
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
		writeProblem(w, http.StatusServiceUnavailable, "the database is unavailable; nothing was stored", "")
	default:
		slog.Error("request failed", "error", err)
		writeProblem(w, http.StatusInternalServerError, "see the server's log for details", "")
	}
}
