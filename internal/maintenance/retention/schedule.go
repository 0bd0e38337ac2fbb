package retention

import (
	"context"
	"encoding/json"
	"os"
	"time"
)

// schedule is how far the periodic work has come. It is kept in a file next to the database, so that
// a process that lives briefly continues the work of the last one. Nothing depends on that file:
// without it, the work merely begins again.
type schedule struct {
	// Brief says that the process has not lived until a regular round.
	Brief    bool      `json:"brief"`
	FiledAt  time.Time `json:"filed_at"`  // when an archive file was last written, or the schedule began
	ForgotAt time.Time `json:"forgot_at"` // when the records were last swept, by the log's clock
	ErasedAt time.Time `json:"erased_at"` // when erasure last advanced
	Page     uint32    `json:"page"`      // see eraser.next
	Revisit  int64     `json:"revisit"`   // see memory.revisit
}

func (l *Loop) schedulePath() string { return l.db.Path() + ".pruning" }

// loadSchedule continues with the stored schedule, if there is one.
func (l *Loop) loadSchedule() {
	text, err := os.ReadFile(l.schedulePath())
	if err != nil || json.Unmarshal(text, &l.stored) != nil {
		l.stored = schedule{}
	}
	l.schedule = l.stored
	l.eraser.next = l.Page
	l.memory.revisit = l.Revisit
	if l.FiledAt.IsZero() || l.FiledAt.After(time.Now()) {
		l.FiledAt = time.Now()
	}
}

// saveSchedule stores the schedule if it has changed.
func (l *Loop) saveSchedule() {
	l.Page = l.eraser.next
	l.Revisit = l.memory.revisit
	if l.schedule == l.stored {
		return
	}
	text, err := json.Marshal(l.schedule)
	if err == nil {
		err = os.WriteFile(l.schedulePath(), text, 0o600)
	}
	if err != nil {
		l.opts.Logger.Debug("could not store the schedule of pruning", "error", err)
		return
	}
	l.stored = l.schedule
}

type requestsKey struct{}

// request asks for a round, and is closed after it.
type request chan struct{}

// WithRequests returns a context for a node, and a function that makes the node's Loop run a round and
// waits for it. The round does not yield to other writers for long, and it catches up on the erasure
// since the last one. It is meant for a process that is about to exit.
func WithRequests(ctx context.Context) (_ context.Context, round func()) {
	requests := make(chan request)
	return context.WithValue(ctx, requestsKey{}, requests), func() {
		done := make(request)
		select {
		case requests <- done:
			<-done
		case <-ctx.Done():
		}
	}
}

// requestsOf returns the channel of WithRequests, or nil.
func requestsOf(ctx context.Context) chan request {
	requests, _ := ctx.Value(requestsKey{}).(chan request)
	return requests
}
