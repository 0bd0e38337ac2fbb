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
	maxPostCharacters = 10_000
	maxRequestBytes   = 1 << 20 // far above any post, so that a form shows too long a text again
	maxNameBytes      = 64
	maxPageEntries    = 100
)

const defaultPageEntries = 20

// Routes adds the service to mux:
//
//	GET    /                              the web page
//	POST   /                              its forms
//	POST   /posts                         201 Entry; it accepts an Idempotency-Key
//	GET    /posts/{id}                    200 Entry
//	DELETE /posts/{id}                    204
//	PUT    /follows/{follower}/{followee} 204
//	DELETE /follows/{follower}/{followee} 204
//	GET    /feed/{user}?before=&limit=    200 {"entries": […], "next": 0}
//
// Errors are returned as problem documents. No other website can make a browser write.
func (f *Feed) Routes(mux *http.ServeMux) {
	protection := http.NewCrossOriginProtection()
	handle := func(pattern string, handler http.HandlerFunc) { mux.Handle(pattern, protection.Handler(handler)) }

	handle("GET /{$}", f.servePage)
	handle("POST /{$}", f.serveForm)
	handle("POST /posts", f.servePost)
	handle("GET /posts/{id}", f.serveShow)
	handle("DELETE /posts/{id}", f.serveDelete)
	handle("PUT /follows/{follower}/{followee}", f.followHandler(f.Follow))
	handle("DELETE /follows/{follower}/{followee}", f.followHandler(f.Unfollow))
	handle("GET /feed/{user}", f.serveFeed)
}

func (f *Feed) servePost(w http.ResponseWriter, r *http.Request) {
	var input struct {
		AuthorID string `json:"author_id"`
		Body     string `json:"body"`
	}
	if err := decodeJSON(w, r, &input); err != nil {
		writeError(w, err)
		return
	}
	if err := errors.Join(checkName("author_id", input.AuthorID), checkText(input.Body)); err != nil {
		writeError(w, err)
		return
	}

	entry, err := f.postWithKey(r, input.AuthorID, input.Body)
	if err != nil {
		writeError(w, err)
		return
	}

	w.Header().Set("Location", fmt.Sprintf("/posts/%d", entry.PostID))
	writeJSON(w, http.StatusCreated, entry)
}

// postWithKey posts once for each idempotency key, or every time if the request has none.
func (f *Feed) postWithKey(r *http.Request, author, body string) (Entry, error) {
	keys := r.Header.Values(keyHeader)
	if len(keys) == 0 {
		return f.Post(r.Context(), author, body)
	}

	key, err := parseKey(keyHeader, keys)
	if err != nil {
		return Entry{}, err
	}
	return f.postOnce(r.Context(), key, author, body)
}

func (f *Feed) serveShow(w http.ResponseWriter, r *http.Request) {
	id, err := parsePostID("id", r.PathValue("id"))
	if err != nil {
		writeError(w, err)
		return
	}

	entry, err := f.Show(r.Context(), id)
	if err != nil {
		writeError(w, err)
		return
	}
	writeJSON(w, http.StatusOK, entry)
}

func (f *Feed) serveDelete(w http.ResponseWriter, r *http.Request) {
	id, err := parsePostID("id", r.PathValue("id"))
	if err != nil {
		writeError(w, err)
		return
	}
	writeResult(w, f.Delete(r.Context(), id))
}

// followHandler returns the HTTP handler for action, which is Follow or Unfollow.
func (f *Feed) followHandler(action func(ctx context.Context, follower, followee string) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		follower, followee := r.PathValue("follower"), r.PathValue("followee")
		if err := checkFollow(follower, followee); err != nil {
			writeError(w, err)
			return
		}
		writeResult(w, action(r.Context(), follower, followee))
	}
}

func (f *Feed) serveFeed(w http.ResponseWriter, r *http.Request) {
	user := r.PathValue("user")
	beforeID, limit, pagingErr := parsePaging(r.URL.Query())
	if err := errors.Join(checkName("user", user), pagingErr); err != nil {
		writeError(w, err)
		return
	}

	entries, next, err := f.Read(r.Context(), user, beforeID, limit)
	if err != nil {
		writeError(w, err)
		return
	}

	writeJSON(w, http.StatusOK, struct {
		Entries []Entry `json:"entries"`
		Next    int64   `json:"next"`
	}{entries, next})
}

// parsePaging parses the query parameters "before" and "limit", and rejects all others.
func parsePaging(q url.Values) (beforeID int64, limit int, err error) {
	limit = defaultPageEntries
	for name, values := range q {
		switch {
		case name != "before" && name != "limit":
			return 0, 0, badRequest(name, "is not known")
		case len(values) > 1:
			return 0, 0, badRequest(name, "must not be repeated")
		case values[0] == "": // An empty value means the default.
			continue
		case name == "before":
			beforeID, err = parsePostID(name, values[0])
		default:
			limit, err = parseLimit(values[0])
		}
		if err != nil {
			return 0, 0, err
		}
	}
	return beforeID, limit, nil
}

func parseLimit(text string) (int, error) {
	errInvalid := badRequest("limit", fmt.Sprintf("must be 1 to %d", maxPageEntries))
	limit, err := strconv.Atoi(text)
	if err != nil {
		return 0, errInvalid
	}
	if limit < 1 || limit > maxPageEntries {
		return 0, errInvalid
	}
	return limit, nil
}

// parsePostID accepts a positive integer without a sign or leading zeros.
func parsePostID(field, text string) (int64, error) {
	errInvalid := badRequest(field, "must be the post_id of a post")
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
	hasValidLength := name != "" && len(name) <= maxNameBytes
	hasForbiddenRune := strings.ContainsFunc(name, func(r rune) bool {
		isAllowed := unicode.IsLetter(r) || unicode.IsDigit(r) || strings.ContainsRune("-_.", r)
		return r > unicode.MaxASCII || !isAllowed
	})

	if !hasValidLength || hasForbiddenRune {
		return badRequest(field, fmt.Sprintf("must be 1 to %d of a-z, A-Z, 0-9, '-', '_' and '.'", maxNameBytes))
	}
	if strings.Trim(name, ".") == "" {
		return badRequest(field, "must not consist only of dots")
	}
	return nil
}

func checkFollow(follower, followee string) error {
	if err := errors.Join(checkName("follower", follower), checkName("followee", followee)); err != nil {
		return err
	}
	if follower == followee {
		return &InputError{Status: http.StatusUnprocessableEntity, Field: "followee", Reason: "must be another user"}
	}
	return nil
}

func checkText(body string) error {
	isText := utf8.ValidString(body) && !strings.ContainsRune(body, 0)
	if !isText || strings.TrimSpace(body) == "" || utf8.RuneCountInString(body) > maxPostCharacters {
		return badRequest("body", fmt.Sprintf("must be text of 1 to %d characters, and not only spaces", maxPostCharacters))
	}
	return nil
}

// decodeJSON decodes the request's body into dest. It rejects unknown fields and trailing data.
func decodeJSON(w http.ResponseWriter, r *http.Request, dest any) error {
	if !isJSON(r.Header.Get("Content-Type")) {
		return &InputError{
			Status: http.StatusUnsupportedMediaType,
			Field:  "Content-Type",
			Reason: "must be application/json",
		}
	}

	body, err := readBody(w, r, maxRequestBytes, "request")
	if err != nil {
		return err
	}
	if !utf8.Valid(body) {
		return badRequest("request", "is not UTF-8")
	}

	decoder := json.NewDecoder(strings.NewReader(string(body)))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(dest); err != nil {
		return badRequest("request", "is not the expected JSON document: "+err.Error())
	}
	if _, err := decoder.Token(); err != io.EOF {
		return badRequest("request", "continues after its JSON document")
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
func writeResult(w http.ResponseWriter, err error) {
	if err != nil {
		writeError(w, err)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

func writeError(w http.ResponseWriter, err error) {
	status, detail, field := problemOf(err)
	if status == http.StatusServiceUnavailable {
		w.Header().Set("Retry-After", "1")
	}
	writeProblem(w, status, detail, field)
}

// problemOf returns what a client may know about err. It logs an unexpected error instead.
func problemOf(err error) (status int, detail, field string) {
	inputErr, isInput := errors.AsType[*InputError](err)
	switch {
	case isInput:
		return inputErr.Status, inputErr.Error(), inputErr.Field
	case errors.Is(err, ErrNotFound):
		return http.StatusNotFound, ErrNotFound.Error(), "id"
	case store.IsFull(err):
		return http.StatusServiceUnavailable, "the disk is full; nothing can be written until there is space", ""
	case store.IsUnavailable(err), errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return http.StatusServiceUnavailable, "the database is unavailable; nothing was stored", ""
	default:
		slog.Error("request failed", "error", err)
		return http.StatusInternalServerError, "see the server's log for details", ""
	}
}
