package health

import (
	"log/slog"
	"sync"
	"time"
)

// Watch remembers since when there have been reasons, and logs when one begins
// and when it ends. The zero value is ready.
type Watch struct {
	mu    sync.Mutex
	since map[key]time.Time // of the reasons at the last check
	told  map[key]Reason    // logged, and not over yet
}

// key identifies a reason across health checks.
type key struct{ component, symptom string }

func (r Reason) key() key { return key{r.Component, r.Symptom} }

// Date fills in Since where Judge did not know it, with the time of the first check that found
// the reason. A warning about failing deliveries keeps its first date while every check finds it,
// so it becomes Lasting even if the failing events change.
func (w *Watch) Date(now time.Time, list []Reason) []Reason {
	w.mu.Lock()
	defer w.mu.Unlock()
	since := map[key]time.Time{}
	for i := range list {
		r := &list[i]
		first, ok := w.since[r.key()]
		if !ok {
			first = now
		}
		if r.Symptom == Retried && r.Since != nil {
			first = earliest(first, *r.Since)
		}
		since[r.key()] = first
		if r.Since == nil || r.Symptom == Retried {
			r.Since = known(first)
		}
	}
	markLasting(now, list)
	w.since = since
	return list
}

// Log writes a line for each reason that is new or has become more urgent, and one for each that is over,
// and returns both.
func (w *Watch) Log(log *slog.Logger, now time.Time, list []Reason) (begun, ended []Reason) {
	w.mu.Lock()
	defer w.mu.Unlock()
	told := map[key]Reason{}
	for _, r := range list {
		if before, ok := w.told[r.key()]; !ok || r.Level() > before.Level() {
			begun = append(begun, r)
			about := []any{"reason", r.String(), "advice", r.Advice, "not_ready", r.NotReady}
			if r.Severity == Problem {
				log.Error("trouble found", about...)
			} else {
				log.Warn("trouble found", about...)
			}
		}
		told[r.key()] = r
	}
	for k, r := range w.told {
		if after, ok := told[k]; !ok || r.NotReady && !after.NotReady {
			ended = append(ended, r)
			log.Info("trouble ended", "reason", r.String(), "after", now.Sub(*r.Since).Round(time.Second))
		}
	}
	w.told = told
	return begun, ended
}
