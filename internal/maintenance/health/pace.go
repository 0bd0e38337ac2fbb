package health

import (
	"fmt"
	"math"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/engine/parked"
)

const (
	// A measured rate limit is shown as the current rate for measuredLimitMaxAge, and leads to
	// advice for rateAdviceMaxAge.
	limitIsCurrent = 5 * time.Minute
	limitIsRecent  = 24 * time.Hour

	// rateMargin is the share of the receiver's limit that the suggested rate uses. Requests do not
	// arrive as evenly as they are sent.
	rateMargin = 0.9
)

// isWaitingForRetryAfter reports whether the receiver has asked the consumer to wait. That shows in a
// next probe that is further away than the circuit breaker would ever schedule it.
func isHeld(p parked.Progress, now time.Time) bool {
	const maxProbeInterval = 10 * time.Second
	return p.NextProbeAt.Sub(now) > maxProbeInterval
}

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
	limit := c.rates.LimitPerSecond
	age := now.Sub(c.rates.LimitMetAt)
	isWithinLimit := rate > 0 && rate < limit
	if age >= limitIsRecent || isWithinLimit {
		return nil
	}

	detail := fmt.Sprintf("%s met a limit of its receiver %s ago, which accepted about %s",
		human.Printable(c.Name), human.Duration(max(age, time.Second)), perSecondText(limit))
	advice := "to avoid refusals, give the target `rate: " + rateText(rateMargin*limit) + "`, " +
		"or a little less than the receiver's documented limit; a `burst` must be within that too"
	return []Reason{LimitMet.Of(Component(c.Name), detail, advice)}
}

// formatRateSetting formats a value for the setting `rate`, rounded down to a whole number. It uses
// minutes or hours if the number would otherwise be below 5.
func rateText(n float64) string {
	count, unit := n, "s"
	if count < 5 {
		count, unit = 60*count, "m"
	}
	if count < 5 {
		count, unit = 60*count, "h"
	}
	return fmt.Sprintf("%.0f requests/%s", max(math.Floor(count), 1), unit)
}
