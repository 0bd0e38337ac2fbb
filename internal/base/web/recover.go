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
		a := &answer{ResponseWriter: w}
		defer func() {
			v := recover()
			if v == nil {
				return
			}
			if v == http.ErrAbortHandler {
				panic(v)
			}
			log.Error("handler panicked", "method", r.Method, "path", r.URL.Path, "panic", fmt.Sprint(v), "stack", string(debug.Stack()))
			if a.status != 0 {
				panic(http.ErrAbortHandler)
			}
			clear(w.Header())
			Problem(w, http.StatusInternalServerError, "", "the server's log says more", "")
		}()
		next.ServeHTTP(a, r)
	})
}

// answer notes the status of an answer, 0 until it has begun.
type answer struct {
	http.ResponseWriter
	status int
}

// begin notes that the answer has begun, if it has not before.
func (a *answer) begin(status int) {
	if a.status == 0 {
		a.status = status
	}
}

func (a *answer) WriteHeader(status int) {
	if status >= 200 { // 1xx are not the answer yet
		a.begin(status)
	}
	a.ResponseWriter.WriteHeader(status)
}

func (a *answer) Write(p []byte) (int, error) {
	a.begin(http.StatusOK)
	return a.ResponseWriter.Write(p)
}

// Flush makes plain type assertions for http.Flusher succeed.
func (a *answer) Flush() {
	a.begin(http.StatusOK)
	_ = http.NewResponseController(a.ResponseWriter).Flush()
}

// Unwrap is for http.ResponseController.
func (a *answer) Unwrap() http.ResponseWriter { return a.ResponseWriter }
