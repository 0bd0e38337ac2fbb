package retention

import (
	"context"
	"encoding/json"
	"os"
	"time"

	"outlog/internal/base/datadir"
)

// schedule is the progress of the periodic work. It is saved in a file next to the database, so
// that a short-lived process continues where the previous one stopped. If the file is lost, the
// work only starts over.
type schedule struct {
	// ShortLived is true until the process has finished a regular round.
	ShortLived bool `json:"brief"`
	// ArchivedAt is when the last archive file was written, or else when the schedule began.
	ArchivedAt time.Time `json:"filed_at"`
	// ForgotAt is when the record tables were last swept, by the log's clock.
	ForgotAt time.Time `json:"forgot_at"`
	// ErasedAt is when the eraser last ran.
	ErasedAt time.Time `json:"erased_at"`

	NextPage     uint32 `json:"page"`    // See eraser.nextPage.
	RevisitAfter int64  `json:"revisit"` // See pruneState.revisitAfter.
}

func (l *Loop) schedulePath() string { return datadir.Pruning.Of(l.db.Path()) }

// loadSchedule restores how far the previous process got with its periodic work, from a file.
func (l *Loop) loadSchedule() {
	l.savedSchedule = readSchedule(l.schedulePath())
	l.schedule = l.savedSchedule
	l.eraser.nextPage = l.NextPage
	l.state.revisitAfter = l.RevisitAfter

	// The wait for the next archive file starts now at the first start, or if the clock was set back.
	if l.ArchivedAt.IsZero() || l.ArchivedAt.After(time.Now()) {
		l.ArchivedAt = time.Now()
	}
}

// saveSchedule stores the progress of the periodic work for the next process, if it has changed.
func (l *Loop) saveSchedule() {
	l.NextPage = l.eraser.nextPage
	l.RevisitAfter = l.state.revisitAfter
	if l.schedule == l.savedSchedule {
		return
	}

	if err := writeSchedule(l.schedulePath(), l.schedule); err != nil {
		l.opts.Logger.Debug("could not store the schedule of pruning", "error", err)
		return
	}
	l.savedSchedule = l.schedule
}

// readSchedule returns the schedule in a file, or the zero schedule if the file is unreadable.
func readSchedule(path string) schedule {
	text, err := os.ReadFile(path)
	if err != nil {
		return schedule{}
	}

	var s schedule
	if err := json.Unmarshal(text, &s); err != nil {
		return schedule{}
	}
	return s
}

func writeSchedule(path string, s schedule) error {
	text, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return os.WriteFile(path, text, 0o600)
}

// RoundRequests lets a process prune just before it exits. The Loop closes each channel that it receives
// when that round has ended.
type RoundRequests chan chan struct{}

// RunRound makes the Loop do a round, and waits for it. That round uses short pauses, and erases as
// much as all the rounds that were missed since the last one.
func (r RoundRequests) RunRound(ctx context.Context) {
	done := make(chan struct{})
	select {
	case r <- done:
		<-done
	case <-ctx.Done():
	}
}
