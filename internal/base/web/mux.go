package web

import (
	"net/http"
	"strings"
)

// Mux turns the 404 and 405 answers of mux itself (the latter with Allow) into
// problem documents.
func Mux(mux *http.ServeMux) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h, pattern := mux.Handler(r)
		if pattern != "" {
			mux.ServeHTTP(w, r)
			return
		}
		answer := &verdict{header: http.Header{}}
		h.ServeHTTP(answer, r)
		switch answer.status {
		case http.StatusNotFound:
			Problem(w, http.StatusNotFound, "", "there is nothing at this path", "")
		case http.StatusMethodNotAllowed:
			allow := answer.header.Values("Allow")
			w.Header()["Allow"] = allow
			Problem(w, http.StatusMethodNotAllowed, "", "this path allows "+strings.Join(allow, ", "), "")
		default: // a redirect to the clean path
			mux.ServeHTTP(w, r)
		}
	})
}

// verdict records a handler's status and headers, and drops its body.
type verdict struct {
	header http.Header
	status int
}

func (v *verdict) Header() http.Header         { return v.header }
func (v *verdict) WriteHeader(status int)      { v.status = status }
func (v *verdict) Write(p []byte) (int, error) { return len(p), nil }
