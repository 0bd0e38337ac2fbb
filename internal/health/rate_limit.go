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
	measuredLimitMaxAge = 5 * time.Minute
	rateAdviceMaxAge    = 24 * time.Hour

	// rateMargin is the share of the receiver's limit that the suggested rate uses. Requests do not
	// arrive as evenly as they are sent.
	rateMargin = 0.9
)

// isWaitingForRetryAfter reports whether the receiver has asked the consumer to wait. That shows in
// a next probe that is further away than the circuit breaker would ever schedule it.
func isWaitingForRetryAfter(progress parked.Progress, now time.Time) bool {
	const maxProbeInterval = 10 * time.Second
	return progress.NextProbeAt.Sub(now) > maxProbeInterval
}

// throttledRate returns the requests per second to which the adaptive throttle has slowed a
// consumer, or 0. It prefers a recently measured limit, because the send interval also counts the
// requests that the receiver rejects.
func throttledRate(progress parked.Progress, now time.Time) float64 {
	switch {
	case progress.SendInterval <= 0 || isWaitingForRetryAfter(progress, now):
		return 0
	case now.Sub(progress.LimitMetAt) < measuredLimitMaxAge:
		return progress.LimitPerSecond
	}
	return 1 / progress.SendInterval.Seconds()
}

// ThrottledRateText returns ThrottledRate in words, or "" if the consumer is not throttled.
func (c Consumer) ThrottledRateText() string {
	if c.ThrottledRate == 0 {
		return ""
	}
	return describeRate(c.ThrottledRate)
}

// describeRate puts a rate into words, such as "one request every 2.5 s" or "40 requests per second".
func describeRate(perSecond float64) string {
	switch {
	case perSecond > 0.96 && perSecond < 1.05:
		return "one request per second"
	case perSecond < 1:
		return fmt.Sprintf("one request every %g s", math.Round(10/perSecond)/10)
	case perSecond < 10:
		return fmt.Sprintf("%.2g requests per second", perSecond)
	}
	return human.Number(int64(math.Round(perSecond))) + " requests per second"
}

// RateAdvice returns a note if a target has recently hit its receiver's rate limit, unless its
// configured rate is below that limit. configuredRate is per second, and 0 if there is none.
func RateAdvice(c Consumer, configuredRate float64, now time.Time) []Reason {
	limit := c.rates.LimitPerSecond
	age := now.Sub(c.rates.LimitMetAt)
	isWithinLimit := configuredRate > 0 && configuredRate < limit
	if age >= rateAdviceMaxAge || isWithinLimit {
		return nil
	}

	detail := fmt.Sprintf("%s met a limit of its receiver %s ago, which accepted about %s",
		human.Printable(c.Name), human.Duration(max(age, time.Second)), describeRate(limit))
	advice := "to avoid refusals, give the target `rate: " + formatRateSetting(rateMargin*limit) + "`, " +
		"or a little less than the receiver's documented limit; a `burst` must be within that too"
	return []Reason{RateLimitHit.Reason(ConsumerComponent(c.Name), detail, advice)}
}

// formatRateSetting formats a value for the setting `rate`, rounded down to a whole number. It uses
// minutes or hours if the number would otherwise be below 5.
func formatRateSetting(perSecond float64) string {
	count, unit := perSecond, "s"
	if count < 5 {
		count, unit = 60*count, "m"
	}
	if count < 5 {
		count, unit = 60*count, "h"
	}
	return fmt.Sprintf("%.0f requests/%s", max(math.Floor(count), 1), unit)
}
