package retention

import (
	"context"
	"encoding/json"
	"os"
	"time"
)

// schedule is the progress of the periodic work. It is saved in a file next to the database, so
// that a short-lived process continues where the previous one stopped. If the file is lost, the
// work only starts over.
type schedule struct {
	// ShortLived is true until the process has finished a regular round.
	Brief bool `json:"brief"`
	// ArchivedAt is when the last archive file was written, or else when the schedule began.
	FiledAt time.Time `json:"filed_at"`
	// ForgotAt is when the record tables were last swept, by the log's clock.
	ForgotAt time.Time `json:"forgot_at"`
	// ErasedAt is when the eraser last ran.
	ErasedAt time.Time `json:"erased_at"`

	Page    uint32 `json:"page"`    // See eraser.nextPage.
	Revisit int64  `json:"revisit"` // See pruneState.revisitAfter.
}

func (l *Loop) schedulePath() string { return l.db.Path() + ".pruning" }

// loadSchedule restores the progress of the previous process.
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

// roundRequest asks a Loop for a round. The Loop closes it when the round has ended.
type request chan struct{}

// WithRoundRequests lets a process prune just before it exits. Run the node with the returned
// context. runRound then makes the node's Loop do a round, and waits for it. That round uses short
// pauses, and erases as much as all the rounds that were missed since the last one.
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

// roundRequestsFrom returns the channel that WithRoundRequests has put into ctx, or nil.
func requestsOf(ctx context.Context) chan request {
	requests, _ := ctx.Value(requestsKey{}).(chan request)
	return requests
}
