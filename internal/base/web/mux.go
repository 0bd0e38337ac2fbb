package web

import (
	"net/http"
	"strings"
)

// Mux wraps a ServeMux, and replaces its built-in 404 and 405 responses with problem documents.
func Mux(mux *http.ServeMux) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h, pattern := mux.Handler(r)
		if pattern != "" {
			mux.ServeHTTP(w, r)
			return
		}

		// No route matches. Run the built-in handler to find out how it would respond.
		recorder := &headerRecorder{header: http.Header{}}
		h.ServeHTTP(recorder, r)
		switch recorder.status {
		case http.StatusNotFound:
			WriteProblem(w, http.StatusNotFound, "", "there is nothing at this path", "")
		case http.StatusMethodNotAllowed:
			allow := recorder.header.Values("Allow")
			w.Header()["Allow"] = allow
			WriteProblem(w, http.StatusMethodNotAllowed, "", "this path allows "+strings.Join(allow, ", "), "")
		default: // The mux redirects to the cleaned path.
			mux.ServeHTTP(w, r)
		}
	})
}

// headerRecorder records a handler's status and headers, and drops its body.
type headerRecorder struct {
	header http.Header
	status int
}

func (r *headerRecorder) Header() http.Header         { return r.header }
func (r *headerRecorder) WriteHeader(status int)      { r.status = status }
func (r *headerRecorder) Write(p []byte) (int, error) { return len(p), nil }
