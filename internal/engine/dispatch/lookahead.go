package dispatch

import (
	"context"
	"database/sql/driver"
	"slices"

	"outlog/internal/engine/parked"
	"outlog/outbox"
)

// A few aggregates or tenants with a long backlog can fill the window, and keep out events that could be
// sent at once. To prevent this head-of-line blocking, the dispatcher searches the unread log for such an
// event. If there is one, it parks the events that fill the window.

// lookaheadScope says whether a search is for another aggregate, or for another tenant.
type lookaheadScope int

const (
	perAggregate lookaheadScope = iota
	perTenant
	lookaheadScopes
)

// keyOf returns the aggregate itself, or a pseudo-aggregate that stands for its tenant.
func (scope lookaheadScope) keyOf(aggregate outbox.Aggregate) outbox.Aggregate {
	if scope == perTenant {
		return outbox.Aggregate{ID: parked.TenantPrefix(aggregate)}
	}
	return aggregate
}

// lookahead remembers which keys occur in the unread log, so that each event is searched only once.
type lookahead struct {
	scope           lookaheadScope
	searchedThrough int64
	lastPosition    map[outbox.Aggregate]int64
}

// evictIfBlocking prevents head-of-line blocking when the scheduler's memory is full. It searches
// the log after readThrough for a starved key: an aggregate or tenant that has unread events, but
// nothing to send in memory. If there is one, it parks events to make space. Otherwise it records
// that the search need not be repeated.
func (l *lookahead) evictIfBlocking(ctx context.Context, shared *sharedScheduler, sub *subscription, readThrough int64) error {
	// If reading has caught up with the last search, that search's findings are out of date.
	if l.searchedThrough <= readThrough {
		l.searchedThrough = readThrough
		l.lastPosition = map[outbox.Aggregate]int64{}
	}

	isBlocking := func() (blocking bool) {
		shared.with(func(s *scheduler) { blocking = l.hasStarvedKey(s, nowOf(sub.db), readThrough) })
		return blocking
	}
	foundStarvedKey, err := l.searchUntil(ctx, sub, isBlocking)
	searchedWholeLog := err == nil && !foundStarvedKey

	// Requests have continued during the search, so the decision is made again under the lock.
	shared.with(func(s *scheduler) {
		if l.hasStarvedKey(s, nowOf(sub.db), readThrough) {
			s.evict(l.scope)
		} else {
			s.window.setUnreadIsKnown(l.scope, searchedWholeLog)
		}
	})
	return err
}

// searchUntil scans the unread log, and records the last position of each aggregate or tenant. It
// calls isDone at the start, and whenever it meets a new aggregate or tenant. It returns true as
// soon as isDone does, and false at the end of the log.
func (l *lookahead) searchUntil(ctx context.Context, sub *subscription, isDone func() bool) (done bool, err error) {
	const query = `SELECT position, aggregate_type, aggregate_id, type FROM outbox WHERE position > ? ORDER BY position`

	if isDone() {
		return true, nil
	}

	err = sub.reader.Scan(ctx, query, []any{l.searchedThrough}, func(columns []driver.Value) bool {
		l.searchedThrough, _ = columns[0].(int64)
		aggregateType, _ := columns[1].(string)
		aggregateID, _ := columns[2].(string)
		eventType, _ := columns[3].(string)
		if !sub.wantsType(eventType) {
			return true
		}

		key := l.scope.keyOf(outbox.Aggregate{Type: aggregateType, ID: aggregateID})
		_, wasSeen := l.lastPosition[key]
		l.lastPosition[key] = l.searchedThrough
		done = !wasSeen && isDone()
		return !done
	})
	return done, err
}

// hasStarvedKey reports whether an unread event belongs to an aggregate or tenant for which the scheduler
// has no work. It also forgets the keys whose events have all been read.
func (l *lookahead) hasStarvedKey(s *scheduler, now Now, readThrough int64) bool {
	for key, position := range l.lastPosition {
		switch {
		case position <= readThrough:
			delete(l.lastPosition, key)
		case l.scope == perAggregate && s.queues.byAggregate[key] == nil:
			return true
		case l.scope == perTenant && !s.tenants.hasWork(now, key.ID):
			return true
		}
	}
	return false
}

// isWindowFull reports whether fresh events keep the scheduler from reading more of the log.
func (s *scheduler) isWindowFull() bool {
	if !s.window.mayHaveMore {
		return false // There is nothing to read.
	}
	if s.window.awaitsCheckpoint {
		return false // Reading has stopped for another reason.
	}
	hasFreshEvents := s.window.span() > 0
	return hasFreshEvents && !s.wantsPage()
}

// isFilledByFewAggregates reports whether a few busy aggregates may be keeping the others' events
// from being read into memory (the window). The sign is that the window is full and a request could
// start, but no event from the log is ready for it.
func (s *scheduler) isFilledByFewAggregates(now Now) bool {
	if s.window.unreadIsKnown[perAggregate] {
		return false // A search has found no other aggregate in the unread log.
	}
	if s.queues.readyCount(readyFresh) > 0 {
		return false // A free slot has an event to send.
	}
	return s.isWindowFull() && s.freeSlots(now.Monotonic) > 0
}

// isFilledByFewTenants reports whether a few tenants may be keeping the others' events from being
// read into memory (the window).
func (s *scheduler) isFilledByFewTenants() bool {
	if !s.isRoundRobin() {
		return false // There are no tenants, or the whole target is down.
	}
	if s.isSuspended() {
		return false
	}
	if s.window.unreadIsKnown[perTenant] {
		return false // A search has found no other tenant in the unread log.
	}
	if !s.isWindowFull() {
		return false
	}

	s.tenants.recountFresh(&s.window)
	cursorLagsFarBehind := s.window.span() > maxWindowSpan/2
	hasNoSpareBytes := s.spareBytes(bytesFresh) <= 0
	if cursorLagsFarBehind || hasNoSpareBytes {
		return true
	}
	return slices.ContainsFunc(s.window.fresh, isOfTenantAboveShare)
}

// isOfTenantAboveShare reports whether an event is fresh, and its tenant has too many fresh events.
// Call tenantScheduler.recountFresh first.
func isOfTenantAboveShare(event *queuedEvent) bool {
	return event.isFresh() && event.freshQueue.tenant.freshEvents > tenantWindowShare
}

// evict parks events so that more of the log fits into memory. It parks the tenants that exceed
// their share, or else the queue that holds the cursor back.
func (s *scheduler) evict(scope lookaheadScope) {
	if scope == perTenant {
		if !s.isFilledByFewTenants() {
			return
		}
		if parkedAny := s.parkTenantsAboveShare(); parkedAny {
			return
		}
	}

	if oldest := s.window.oldestFresh(); oldest != nil {
		s.park(oldest.freshQueue)
	}
}

// parkTenantsAboveShare parks the events of each tenant that has more than tenantWindowShare
// unparked events in memory.
func (s *scheduler) parkTenantsAboveShare() (parkedAny bool) {
	s.tenants.recountFresh(&s.window)
	for _, event := range s.window.fresh {
		if isOfTenantAboveShare(event) {
			s.park(event.freshQueue)
			parkedAny = true
		}
	}
	return parkedAny
}
