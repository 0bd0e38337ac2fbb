package store

import (
	"reflect"
	"runtime"
	"strings"
	"time"
)

// hold is the callback that holds up other writers, and since when.
type hold struct {
	fn    func(*Tx) error
	since time.Time
}

func (h *hold) name() string {
	n := runtime.FuncForPC(reflect.ValueOf(h.fn).Pointer()).Name()
	return n[strings.LastIndexByte(n, '/')+1:]
}

// Holder names the callback that runs now, and says since when; ok is false if none runs.
//
// For packages internal/admin, internal/cli and ops of this module.
func (db *DB) Holder() (name string, since time.Time, ok bool) {
	h := db.writer.holder.Load()
	if h == nil {
		return "", time.Time{}, false
	}
	return h.name(), h.since, true
}

// Inside runs fn as a part of the Update callback that waits for it on another
// goroutine: a write there that does not use the callback's Tx is ErrNested too.
//
// For package consumer of this module.
func Inside(fn func()) { _ = runCallback(func(*Tx) error { fn(); return nil }, nil) }

// nested returns ErrNested for a write by another connection inside a callback of this
// writer, which would wait for itself.
func (w *writer) nested() error {
	if w.holder.Load() == nil || !insideUpdate() {
		return nil
	}
	return ErrNested
}

// insideUpdate reports whether this goroutine is inside an Update callback.
func insideUpdate() bool {
	var pcs []uintptr
	n := 0
	for n == len(pcs) { // there may be more
		pcs = make([]uintptr, 2*n+256)
		n = runtime.Callers(2, pcs)
	}
	frames := runtime.CallersFrames(pcs[:n])
	for {
		f, more := frames.Next()
		if f.Function == runCallbackName {
			return true
		}
		if !more {
			return false
		}
	}
}
