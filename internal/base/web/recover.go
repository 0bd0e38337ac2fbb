package web

import (
	"fmt"
	"log/slog"
	"net/http"
	"runtime/debug"
)

// Recover turns a panic of next into a log entry with the stack and a 500
// problem that does not repeat it. When the answer has begun already, it can
// only be cut off, so that the client does not take it for whole.
// http.ErrAbortHandler passes.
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
			log.Error("handler panicked", "method", r.Method, "path", r.URL.Path, "panic", fmt.Sprint(panicValue), "stack", string(debug.Stack()))
			if writer.status != 0 {
				panic(http.ErrAbortHandler)
			}
			clear(w.Header())
			Problem(w, http.StatusInternalServerError, "", "the server's log says more", "")
		}()
		next.ServeHTTP(writer, r)
	})
}

// statusWriter notes the status of an answer, 0 until it has begun.
type statusWriter struct {
	http.ResponseWriter
	status int
}

// recordStatus notes that the answer has begun, if it has not before.
func (w *statusWriter) recordStatus(status int) {
	if w.status == 0 {
		w.status = status
	}
}

func (w *statusWriter) WriteHeader(status int) {
	if status >= 200 { // 1xx are not the answer yet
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
