package dispatch

import (
	"slices"
	"time"

	"outlog/outbox"
)

const (
	// trustedRounds is for how many rounds of failures any later attempt is still expected to succeed.
	trustedRounds = 2

	// outlastMargin is how much longer than the failures an attempt must run after those rounds.
	outlastMargin = 5 * time.Second
)

// failureSeries describes the failures since the last success, apart from those of broken tenants. It tells the health
// check whether the attempts in flight are long jobs, or will probably fail too.
type failureSeries struct {
	lastFailed bool // It includes the failures of broken tenants.

	// Each of these has at most two aggregates.
	failed, timedOut []outbox.Aggregate

	lastAt  time.Time
	longest time.Duration

	// A round begins when an attempt fails that was started after the first failure of the previous round.
	rounds       int
	roundBeganAt time.Time
}

// continuedFailureSeries returns the series of a dispatcher whose previous run has ended with a failure. It assumes
// the worst, so that restarts cannot hide a receiver that hangs.
func continuedFailureSeries(lastDuration time.Duration) failureSeries {
	return failureSeries{lastFailed: true, longest: lastDuration, rounds: trustedRounds + 1}
}

func (s *failureSeries) record(now time.Time, f *Failure) {
	if f.postpones() {
		return
	}
	s.lastFailed = true
	if f.isOfBrokenTenant {
		return
	}

	addUpToTwo := func(aggregates *[]outbox.Aggregate) {
		if aggregate := f.Event.Aggregate(); len(*aggregates) < 2 && !slices.Contains(*aggregates, aggregate) {
			*aggregates = append(*aggregates, aggregate)
		}
	}
	addUpToTwo(&s.failed)
	if f.exceededTimeLimit() {
		addUpToTwo(&s.timedOut)
	}

	s.lastAt = now
	s.longest = max(s.longest, now.Sub(f.StartedAt))
	if !f.StartedAt.Before(s.roundBeganAt) {
		s.rounds++
		s.roundBeganAt = now
	}
}

// promisingFrom returns the time from which a running attempt is expected to succeed, or zero if it is not.
func (s *failureSeries) promisingFrom(req *request) time.Time {
	isAnotherEventsFault := len(s.failed) == 1 && s.failed[0] != req.queues[0].aggregate
	switch {
	case len(s.timedOut) > 1:
		return time.Time{}
	case isAnotherEventsFault:
		return req.startedAt
	case req.startedAt.Before(s.lastAt):
		return time.Time{}
	case s.rounds <= trustedRounds:
		return req.startedAt
	}

	// A receiver that fails slowly always has an attempt running.
	return req.startedAt.Add(s.longest + outlastMargin)
}

// promisingFrom implements Limits.PromisingFrom.
func (s *scheduler) promisingFrom() time.Time {
	if !s.series.lastFailed {
		return time.Time{}
	}

	// The oldest request that qualifies has the earliest time.
	for req := range s.inFlight.all {
		isOfBrokenTenant := len(req.tenants) == 1 && s.tenants.failures.isBroken(req.tenants[0].prefix)
		if from := s.series.promisingFrom(req); !from.IsZero() && !isOfBrokenTenant {
			return from
		}
	}
	return time.Time{}
}
