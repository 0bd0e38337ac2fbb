package web

import (
	"fmt"
	"log/slog"
	"net/http"
	"runtime/debug"
)

// Recover logs a panic in next with its stack, and responds with a 500 that reveals no details.
// It does not recover from http.ErrAbortHandler.
func Recover(log *slog.Logger, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		writer := &statusWriter{ResponseWriter: w}
		defer func() {
			panicValue := recover()
			if panicValue == nil {
				return
			}
			if panicValue == http.ErrAbortHandler {
				panic(panicValue)
			}

			log.Error("handler panicked",
				"method", r.Method,
				"path", r.URL.Path,
				"panic", fmt.Sprint(panicValue),
				"stack", string(debug.Stack()))

			// If the response has begun, abort it, so that the client sees that it is incomplete.
			if writer.status != 0 {
				panic(http.ErrAbortHandler)
			}
			clear(w.Header())
			WriteProblem(w, http.StatusInternalServerError, "", "the server's log says more", "")
		}()

		next.ServeHTTP(writer, r)
	})
}

// statusWriter records the status of a response. The status is 0 until the response begins.
type statusWriter struct {
	http.ResponseWriter
	status int
}

// recordStatus records the status, unless the response has already begun.
func (w *statusWriter) recordStatus(status int) {
	if w.status == 0 {
		w.status = status
	}
}

func (w *statusWriter) WriteHeader(status int) {
	if status >= 200 { // A 1xx status is not the final response.
		w.recordStatus(status)
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *statusWriter) Write(p []byte) (int, error) {
	w.recordStatus(http.StatusOK)
	return w.ResponseWriter.Write(p)
}

// Flush makes plain type assertions for http.Flusher succeed.
func (w *statusWriter) Flush() {
	w.recordStatus(http.StatusOK)
	_ = http.NewResponseController(w.ResponseWriter).Flush()
}

// Unwrap is for http.ResponseController.
func (w *statusWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
