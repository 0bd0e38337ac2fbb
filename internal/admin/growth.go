package admin

import (
	"context"
	"fmt"
	"math"
	"time"

	"outlog/internal/base/private"
	"outlog/internal/maintenance/retention"
	"outlog/store"
)

// Growth says how many events were appended recently.
type Growth struct {
	Events int64         // events appended during Span
	Span   time.Duration // the last week, or less if the log is younger
	Kept   int64         // all events in the log, including those older than Span
}

// growthSpan is the period over which growth is measured. It is long enough to
// average out a burst.
const growthSpan = 7 * 24 * time.Hour

// ReadGrowth measures the log's growth in the last week, according to the events' timestamps. It
// scans the index of event ids once. Subtracting positions would be cheaper, but a restore skips
// many positions.
func ReadGrowth(ctx context.Context, db *store.DB) (Growth, error) {
	now := db.Now()
	var pruned, head int64
	var created int64 // when the log, or its oldest event, was made
	err := private.Reader(db).QueryRowContext(ctx, `SELECT pruned_through, max(pruned_through, coalesce((SELECT max(position) FROM outbox), 0)),
			coalesce((SELECT created_at FROM outbox WHERE position > pruned_through ORDER BY position LIMIT 1), created_at) FROM outlog_meta`).Scan(&pruned, &head, &created)
	var first int64
	if err == nil {
		first, err = firstAfter(ctx, private.Reader(db), now.Add(-growthSpan).UnixMicro()-1, pruned+1, head+1)
	}
	if err == nil && first == pruned+1 { // the week may have begun among the pruned events
		var through int64
		var at time.Time
		if through, at, err = retention.FirstAgeMarkSince(ctx, private.Reader(db), now.Add(-growthSpan)); through > 0 {
			first, created = through+1, at.UnixMicro()
		}
	}
	var g Growth
	if err == nil {
		err = private.Reader(db).QueryRowContext(ctx, `SELECT count(*) FILTER (WHERE position > ?), count(*) FILTER (WHERE position >= ?) FROM outbox`,
			pruned, max(first, pruned+1)).Scan(&g.Kept, &g.Events)
	}
	if err != nil {
		return Growth{}, fmt.Errorf("read growth: %w", err)
	}
	g.Events += max(0, pruned+1-first) // those that are pruned already
	g.Span = min(growthSpan, max(time.Second, now.Sub(time.UnixMicro(created))))
	return g, nil
}

// Forecast says when the log runs out of space if it keeps growing at the measured rate.
type Forecast struct {
	BytesPerHour int64 `json:"bytes_per_hour"`

	// ReliableEstimate equals Estimate if the measured span is long enough, and is 0 otherwise.
	Full time.Duration `json:"full_ns"`

	// Estimate is the time until the space runs out. It is 0 if the space lasts ten years, or if
	// there is too little data for a forecast.
	Estimate time.Duration `json:"estimate_ns,omitempty"`

	// LimitedByMaxDisk is true if max_disk leaves less free space than the disk does.
	MaxDisk bool `json:"max_disk,omitempty"`
}

// Usage is the disk space that a log uses, and the settings that limit it.
type Usage struct {
	// UsedBytes is the size of the database and the stream. Events counts the events in them.
	Used, Events int64
	Free         int64 // free space on the disk, or -1 if it is unknown

	// RecordBytes is the part of UsedBytes in records that outlive pruning, and that only `forget`
	// deletes. RecordedEvents counts the events that these records describe, pruned or not.
	Records, Recorded int64

	// A setting of 0 means no limit.
	Retention, Forget       time.Duration
	RetentionBytes, MaxDisk int64
}

const (
	leastGrowth = 100
	farsighted  = 7 // A forecast is reliable for this many times the measured span.
	tenYears    = 10 * 365 * 24
)

// Forecast extrapolates the growth. It models the log as two parts that grow linearly: the
// events until retention caps them, and their records until `forget` caps them.
func (g Growth) Forecast(u Usage) (f Forecast) {
	if g.Events < leastGrowth || max(u.Events, u.Recorded) < leastGrowth || u.Free < 0 {
		return f
	}
	room := float64(u.Free)
	if left := float64(u.MaxDisk - u.MaxDisk/16 - u.Used); u.MaxDisk > 0 && left < room {
		room, f.MaxDisk = max(left, 0), true
	}
	rate := float64(g.Events) / g.Span.Hours()
	events := grows(rate, u.Used-u.Records, u.Events, u.Retention)
	if u.RetentionBytes > 0 {
		events.left = min(events.left, max(0, float64(u.RetentionBytes-u.Used+u.Records)))
	}
	records := grows(rate, u.Records, u.Recorded, 0)
	if u.Forget > 0 && (u.Retention > 0 || u.RetentionBytes > 0) {
		records = grows(rate, u.Records, u.Recorded, max(u.Forget, u.Retention))
	}

	f.BytesPerHour = int64(events.perHour + records.perHour)
	if events.left == 0 && records.left > 0 {
		f.BytesPerHour = int64(records.perHour)
	}
	// The sum of two parts that level off reaches the room when the slowest of these three does.
	hours := max(room/(events.perHour+records.perHour), records.until(room-events.left), events.until(room-records.left))
	fits := events.left+records.left <= room && room > 0
	if fits || !(hours < tenYears) {
		return f
	}

	f.Estimate = max(1, time.Duration(hours*float64(time.Hour)))
	if hours <= farsighted*g.Span.Hours() {
		f.Full = f.Estimate
	}
	return f
}

// linearGrowth models a part of the log that grows at a constant rate until it reaches a cap.
type growing struct{ perHour, left float64 }

// newLinearGrowth models a part that now uses the given bytes for the given number of events,
// and keeps each event for keepFor. If keepFor is 0, the part has no cap.
func grows(eventsPerHour float64, bytes, events int64, kept time.Duration) growing {
	if events < leastGrowth { // The size of the empty tables would distort the size per event.
		return growing{}
	}

	g := growing{eventsPerHour * float64(bytes) / float64(events), math.Inf(1)}
	if kept > 0 {
		g.left = max(0, g.perHour*kept.Hours()-float64(bytes))
	}
	return g
}

// hoursToGrow returns how long the part takes to grow by the given bytes, ignoring its cap.
func (g growing) until(bytes float64) float64 {
	if bytes <= 0 {
		return 0
	}
	return bytes / g.perHour
}
