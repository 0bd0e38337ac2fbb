package admin

import (
	"context"
	"fmt"
	"time"

	"outlog/store"
)

// Growth is how many events were appended within a span up to now.
type Growth struct {
	Events int64
	Span   time.Duration // a week, or less if the log is younger
}

// growthSpan is the period over which growth is measured. It is long enough to
// average out a burst.
const growthSpan = 7 * 24 * time.Hour

// ReadGrowth reads the growth of the last week. It trusts the times of the events.
// Cost: some twenty rows, because times rise with positions.
func ReadGrowth(ctx context.Context, db *store.DB) (Growth, error) {
	now := db.Now()
	var pruned, head int64
	var created int64 // when the log, or its oldest event, was made
	err := db.Reader().QueryRowContext(ctx, `SELECT pruned_through, max(pruned_through, coalesce((SELECT max(position) FROM outbox), 0)),
			coalesce((SELECT created_at FROM outbox ORDER BY position LIMIT 1), created_at) FROM outlog_meta`).Scan(&pruned, &head, &created)
	var first int64
	if err == nil {
		first, err = firstAfter(ctx, db.Reader(), now.Add(-growthSpan).UnixMicro()-1, pruned+1, head+1)
	}
	if err != nil {
		return Growth{}, fmt.Errorf("read growth: %w", err)
	}
	return Growth{Events: head + 1 - first, Span: min(growthSpan, max(time.Second, now.Sub(time.UnixMicro(created))))}, nil
}

// Forecast is when the disk is full if the log goes on growing as it did.
type Forecast struct {
	BytesPerHour int64 `json:"bytes_per_hour"`
	// Full is the time that is left; 0: the disk does not fill in ten years, or there
	// is too little data.
	Full time.Duration `json:"full_ns"`
}

const (
	leastGrowth = 100 // minimum number of events for a forecast
	farsighted  = 7   // a forecast reaches at most seven times the measured span
)

// Forecast extrapolates. An event's size is estimated as the used bytes of database and stream
// divided by the number of events. kept is how long events are kept, 0 for ever: a log that is
// pruned stops growing.
func (g Growth) Forecast(used, events, free int64, kept time.Duration) (f Forecast) {
	if g.Events < leastGrowth || events < leastGrowth || free < 0 {
		return f
	}
	perHour := float64(g.Events) / g.Span.Hours() * float64(used) / float64(events)
	f.BytesPerHour = int64(perHour)
	if kept > 0 && perHour*kept.Hours() < float64(used+free) {
		return f
	}
	if left := float64(free) / perHour; perHour > 0 && left <= farsighted*g.Span.Hours() {
		f.Full = max(1, time.Duration(left*float64(time.Hour)))
	}
	return f
}
