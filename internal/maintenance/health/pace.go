package health

import (
	"fmt"
	"math"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/engine/parked"
)

const (
	// limitIsCurrent is how long a measured limit describes the pace, and limitIsRecent how long it is worth advice.
	limitIsCurrent, limitIsRecent = 5 * time.Minute, 24 * time.Hour
	// rateMargin is the share of a limit that a rate should use, because requests do not arrive as evenly as they leave.
	rateMargin = 0.9
)

// isHeld reports whether a consumer sends nothing for longer than between any two probes, as its receiver has asked.
func isHeld(p parked.Progress, now time.Time) bool { return p.NextProbeAt.Sub(now) > 10*time.Second }

// throttledRate returns the requests per second to which the adaptive throttle has slowed a consumer,
// or 0. It prefers a recently measured limit, because the send interval also counts the requests
// that the receiver rejects.
func paceOf(p parked.Progress, now time.Time) float64 {
	switch {
	case p.SendInterval <= 0 || isHeld(p, now):
		return 0
	case now.Sub(p.LimitMetAt) < limitIsCurrent:
		return p.LimitPerSecond
	}
	return 1 / p.SendInterval.Seconds()
}

// ThrottledRateText returns ThrottledRate in words, or "" if the consumer is not throttled.
func (c Consumer) PaceText() string {
	if c.Pace == 0 {
		return ""
	}
	return perSecondText(c.Pace)
}

func perSecondText(n float64) string {
	switch {
	case n > 0.96 && n < 1.05:
		return "one request per second"
	case n < 1:
		return fmt.Sprintf("one request every %g s", math.Round(10/n)/10)
	case n < 10:
		return fmt.Sprintf("%.2g requests per second", n)
	}
	return human.Number(int64(math.Round(n))) + " requests per second"
}

// RateAdvice returns a note if a target has recently hit its receiver's rate limit, unless its
// configured rate is below that limit. configuredRate is per second, and 0 if there is none.
func RateAdvice(c Consumer, rate float64, now time.Time) []Reason {
	limit, ago := c.rates.LimitPerSecond, now.Sub(c.rates.LimitMetAt)
	if ago >= limitIsRecent || (rate > 0 && rate < limit) {
		return nil
	}
	detail := fmt.Sprintf("%s met a limit of its receiver %s ago, which accepted about %s", human.Printable(c.Name), human.Duration(max(ago, time.Second)), perSecondText(limit))
	return []Reason{LimitMet.Of(Component(c.Name), detail,
		"to avoid refusals, give the target `rate: "+rateText(rateMargin*limit)+"`, or a little less than the receiver's documented limit; a `burst` must be within that too")}
}

// formatRateSetting formats a value for the setting `rate`, rounded down to a whole number. It uses
// minutes or hours if the number would otherwise be below 5.
func rateText(n float64) string {
	unit := "s"
	for _, longer := range []string{"m", "h"} {
		if n < 5 {
			n, unit = 60*n, longer
		}
	}
	return fmt.Sprintf("%.0f requests/%s", max(math.Floor(n), 1), unit)
}
