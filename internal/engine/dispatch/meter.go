package dispatch

import "time"

// rateMeter measures how many calls a limit accepts, so that people can be advised a rate. The pace does not use it.
// It counts from the beginning of one run of refusals to that of another, because the receiver has nothing saved up at either.
type rateMeter struct {
	since    time.Time // the first refusal; zero while it does not measure
	accepted int

	perSecond  float64   // the last result, or 0
	measuredAt time.Time // of that result
}

// A shorter measurement gives no result.
const (
	meterCalls = 5
	meterTime  = 2 * time.Second
)

// refused notes the first refusal of a run at a limit.
func (m *rateMeter) refused(now time.Time) {
	if m.since.IsZero() {
		m.since, m.accepted = now, 0
	}
	if took := now.Sub(m.since); m.accepted >= meterCalls && took >= meterTime {
		m.perSecond, m.measuredAt = float64(m.accepted)/took.Seconds(), now
	}
}

// interrupt ends a measurement, because something other than the limit keeps calls from succeeding.
func (m *rateMeter) interrupt() { m.since = time.Time{} }
