package console

import (
	"context"
	"fmt"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/private"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// period is a span of time that a chart can show.
type period struct {
	Name       string
	bar, tick  time.Duration
	bars       int
	tickLayout string
}

var periods = []period{
	{"1h", time.Minute, 15 * time.Minute, 60, "15:04"},
	{"24h", 30 * time.Minute, 6 * time.Hour, 48, "15:04"},
	{"7d", 3 * time.Hour, 48 * time.Hour, 56, "Jan 2"},
}

// periodByName returns the period with the given name. The default is the last hour.
func periodOf(name string) period {
	for _, p := range periods {
		if p.Name == name {
			return p
		}
	}
	return periods[0]
}

// chart is one consumer's deliveries and failed attempts over time. Coordinates are percentages
// of the drawing, so that it fills any width without stretching its text.
type chart struct {
	Period            string
	Bars              []bar
	Ticks             []tick
	Width             float64
	Top               int64 // the count at the upper edge
	Delivered, Failed int64 // totals for the whole period

	// DelayLine shows the age of the oldest undelivered event.
	Delays []piece

	// MaxDelay is the longest delay in the period, and TopDelay is the delay at the upper edge.
	Longest, TopDelay time.Duration
}

type piece struct {
	X1, Y1, X2, Y2 float64
	Label          string
}

// bar has the deliveries at the bottom, and the failed attempts on top of them.
type bar struct {
	X, DeliveredY, DeliveredHeight, FailedY, FailedHeight float64
	Label                                                 string
}

type tick struct {
	X     float64
	Label string
}

// MiddleCount returns the count at the middle grid line.
func (c chart) Half() int64 { return c.Top / 2 }

func readChart(ctx context.Context, db *store.DB, name string, p period) (chart, error) {
	from := db.Now().UTC().Truncate(p.bar).Add(-time.Duration(p.bars-1) * p.bar)
	minutes, err := parked.ReadMinutes(ctx, private.Reader(db), name, from, db.Now())
	return drawChart(minutes, from, p), err
}

// drawChart lays out the per-minute statistics of the period that begins at from.
func drawChart(minutes []parked.Minute, from time.Time, p period) chart {
	step := 100 / float64(p.bars)
	c := chart{Period: p.Name, Width: .8 * step}
	sums, highest := make([]parked.Minute, p.bars), int64(0)
	for _, m := range minutes {
		s := &sums[min(max(int(m.Start.Sub(from)/p.bar), 0), p.bars-1)]
		s.Delivered += m.Delivered
		s.Failed += m.Failed
		s.Delay, c.Longest = max(s.Delay, m.Delay), max(c.Longest, m.Delay)
		c.Delivered += m.Delivered
		c.Failed += m.Failed
		highest = max(highest, s.Delivered+s.Failed)
	}
	c.Top = roundUp(highest)
	c.drawDelays(sums, from, p)
	height := func(n int64) float64 {
		if n == 0 {
			return 0
		}
		return max(100*float64(n)/float64(c.Top), 2) // one failure among thousands stays visible
	}
	for i, s := range sums {
		start := from.Add(time.Duration(i) * p.bar)
		if x := float64(i) * step; start.Equal(start.Truncate(p.tick)) && x > 2 && x < 98 {
			c.Ticks = append(c.Ticks, tick{x, start.Format(p.tickLayout)})
		}
		if s.Delivered+s.Failed > 0 {
			ok, failed := height(s.Delivered), height(s.Failed)
			c.Bars = append(c.Bars, bar{(float64(i) + .1) * step, 100 - ok, ok, 100 - ok - failed, failed,
				fmt.Sprintf("%s UTC: %s delivered, %s failed", start.Format("Jan 2 15:04"), human.Number(s.Delivered), human.Number(s.Failed))})
		}
	}
	return c
}

// drawDelays scales the delay axis, and connects the delays of adjacent buckets with a line. It
// leaves a gap where both delays are 0.
func (c *chart) drawDelays(sums []parked.Minute, from time.Time, p period) {
	unit := time.Minute
	if c.Longest > 2*24*time.Hour {
		unit = 24 * time.Hour
	} else if c.Longest > time.Hour {
		unit = time.Hour
	}
	c.TopDelay = time.Duration(roundUp(int64((c.Longest+unit-1)/unit))) * unit
	x := func(i int) float64 { return (float64(i) + .5) * 100 / float64(p.bars) }
	y := func(i int) float64 { return 100 - 100*float64(sums[i].Delay)/float64(c.TopDelay) }
	for i := 1; i < len(sums); i++ {
		if sums[i].Delay > 0 || (sums[i-1].Delay > 0 && i < len(sums)-1) { // the current bar may not be measured yet
			c.Delays = append(c.Delays, piece{x(i - 1), y(i - 1), x(i), y(i),
				fmt.Sprintf("%s UTC: a delay of %s", from.Add(time.Duration(i)*p.bar).Format("Jan 2 15:04"), human.Duration(sums[i].Delay))})
		}
	}
}

// roundUp returns the first number of the series 2, 4, 6, 10, 20, 40… that is at least n.
func roundUp(n int64) int64 {
	for scale := int64(1); ; scale *= 10 {
		for _, top := range []int64{2 * scale, 4 * scale, 6 * scale, 10 * scale} {
			if top >= n {
				return top
			}
		}
	}
}
