package flowcontrol

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"outlog/internal/engine/dispatch"
)

const rtt = 40 * time.Millisecond

var ok = dispatch.Result{Verdict: dispatch.Delivered}

// status returns a response with Retry-After, if after is not 0.
func status(code int, after float64) dispatch.Result {
	r := dispatch.Result{Code: code, Status: fmt.Sprint("answered ", code)}
	if code == 429 || (code >= 502 && code <= 504) {
		r.Verdict = dispatch.Overloaded
	}
	if after > 0 {
		r.Verdict, r.After = dispatch.Throttled, time.Duration(math.Ceil(after))*time.Second
	}
	return r
}

// answer gets the seconds since the start, the calls in flight and the events.
type answer func(t float64, flying int, events []dispatch.Event) (time.Duration, dispatch.Result)

// tokenBucket is a limit by tokens. says makes it send Retry-After.
func tokenBucket(rate, burst float64, took time.Duration, code int, says bool) answer {
	tokens, at := burst, 0.0
	return func(t float64, _ int, _ []dispatch.Event) (time.Duration, dispatch.Result) {
		tokens, at = min(burst, tokens+rate*(t-at)), t
		switch {
		case tokens >= 1:
			tokens--
			return took, ok
		case says:
			return took, status(code, (1-tokens)/rate)
		}
		return took, status(code, 0)
	}
}

// leakyBucket is nginx's limit_req without burst. Calls arrive up to 3 ms late.
func leakyBucket(random *rand.Rand, rate float64, code int) answer {
	last := math.Inf(-1)
	return func(t float64, _ int, _ []dispatch.Event) (time.Duration, dispatch.Result) {
		late := time.Duration(random.Int64N(int64(3 * time.Millisecond)))
		t += late.Seconds()
		if t-last < 1/rate {
			return late + time.Millisecond, status(code, 0)
		}
		last = t
		return late + 2*time.Millisecond, ok
	}
}

// recoversAt is a receiver that accepts everything from a time on.
func recoversAt(end float64, a answer) answer {
	return func(t float64, flying int, events []dispatch.Event) (time.Duration, dispatch.Result) {
		if t < end {
			return a(t, flying, events)
		}
		return rtt, ok
	}
}

// ofEvents is a limit by tokens, of which each event needs one. A batch above the burst never passes.
func ofEvents(rate, burst float64) answer {
	tokens, at := burst, 0.0
	return func(t float64, _ int, events []dispatch.Event) (time.Duration, dispatch.Result) {
		tokens, at = min(burst, tokens+rate*(t-at)), t
		if n := float64(len(events)); tokens >= n {
			tokens -= n
			return rtt, ok
		}
		return rtt, status(429, 1)
	}
}

// perMinute is a quota for each minute of the clock.
func perMinute(most, code int, says bool) answer {
	used := map[int]int{}
	return func(t float64, _ int, _ []dispatch.Event) (time.Duration, dispatch.Result) {
		used[int(t/60)]++
		switch {
		case used[int(t/60)] <= most:
			return rtt, ok
		case says:
			return rtt, status(code, 60-math.Mod(t, 60))
		}
		return rtt, status(code, 0)
	}
}

// penalty allows 100 requests, and then none until 20 s have passed without one.
func penalty() answer {
	used, last := 0, 0.0
	return func(t float64, _ int, _ []dispatch.Event) (time.Duration, dispatch.Result) {
		if t-last >= 20 {
			used = 0
		}
		used, last = used+1, t
		if used > 100 {
			return rtt, status(429, 20)
		}
		return rtt, ok
	}
}

// lockOut allows 5 requests in any second. One more locks the client out for 30 s.
func lockOut() answer {
	var times []float64
	until := 0.0
	return func(t float64, _ int, _ []dispatch.Event) (time.Duration, dispatch.Result) {
		if t >= until && len(times) >= 5 && t-times[len(times)-5] < 1 {
			until = t + 30
		}
		if t < until {
			return rtt, status(429, 0)
		}
		times = append(times, t)
		return rtt, ok
	}
}

// inFlight is a limit on the requests at a time.
func inFlight(most int) answer {
	return func(_ float64, flying int, _ []dispatch.Event) (time.Duration, dispatch.Result) {
		if flying >= most {
			return 5 * time.Millisecond, status(503, 0)
		}
		return 200 * time.Millisecond, ok
	}
}

// hangsUp closes the connection at a hopeless event, for all calls during the next round trip.
func hangsUp() answer {
	closed := -1.0
	return func(t float64, _ int, events []dispatch.Event) (time.Duration, dispatch.Result) {
		if hasBad(t, events) {
			closed = t
		}
		if t-closed < 0.9*rtt.Seconds() {
			return rtt, dispatch.Result{Verdict: dispatch.Outage, ConnectionLost: true}
		}
		return rtt, ok
	}
}

// refusesWhen answers r to the calls that it refuses.
func refusesWhen(refuses func(t float64, events []dispatch.Event) bool, r dispatch.Result) answer {
	return func(t float64, _ int, events []dispatch.Event) (time.Duration, dispatch.Result) {
		if refuses(t, events) {
			return rtt, r
		}
		return rtt, ok
	}
}

// firstRefusal returns the first refusal of two receivers.
func firstRefusal(a, b answer) answer {
	return func(t float64, flying int, events []dispatch.Event) (time.Duration, dispatch.Result) {
		if took, r := a(t, flying, events); !r.OK() {
			return took, r
		}
		return b(t, flying, events)
	}
}

// saysLimit is a receiver whose refusals the setting outcome calls a limit.
func saysLimit(a answer) answer {
	return func(t float64, flying int, events []dispatch.Event) (time.Duration, dispatch.Result) {
		took, r := a(t, flying, events)
		if !r.OK() {
			r.Verdict = dispatch.RateLimited
		}
		return took, r
	}
}

// hasBad reports whether a call has a hopeless event. The ids of their aggregates begin with b.
func hasBad(_ float64, events []dispatch.Event) bool {
	return slices.ContainsFunc(events, func(e dispatch.Event) bool { return e.AggregateID[0] == 'b' })
}
