package dispatch

import (
	"slices"

	"outlog/internal/engine/parked"
)

// A cancelled event leaves the memory, and its attempt is interrupted. The first checkpoint that finds no trace of it
// here decides the request, from the tables alone. So a success always wins.

// cancellations is what the scheduler knows of the undecided requests.
type cancellations struct {
	eventIDs map[string]bool
	lastID   int64

	// leftToWorkers has the ids of the events whose leases have outlasted their requests.
	leftToWorkers map[string]bool
}

func newCancellations() cancellations {
	return cancellations{eventIDs: map[string]bool{}, leftToWorkers: map[string]bool{}}
}

func (c *cancellations) isEmpty() bool { return len(c.eventIDs) == 0 }

func (c *cancellations) has(event *queuedEvent) bool { return c.eventIDs[event.EventID] }

func (c *cancellations) hasAny(events []*queuedEvent) bool {
	return !c.isEmpty() && slices.ContainsFunc(events, c.has)
}

// addCancellations carries out those of some requests that are new.
func (s *scheduler) addCancellations(requests []parked.Cancellation) {
	var isAnyNew bool
	for _, request := range requests {
		s.cancelled.lastID = max(s.cancelled.lastID, request.ID)
		if s.cancelled.eventIDs[request.EventID] {
			continue
		}

		isAnyNew = true
		s.cancelled.eventIDs[request.EventID] = true
		if queue := s.queues.byAggregate[request.Aggregate()]; queue.has(request.EventID) {
			s.unload(queue)
		}
	}
	if !isAnyNew {
		return
	}

	s.pending.markUrgent()
	for req := range s.inFlight.all {
		s.interruptIfCancelled(req)
	}
}

// interruptIfCancelled leaves a batch alone, because its other events would be repeated.
func (s *scheduler) interruptIfCancelled(req *request) {
	if len(req.entries) == 1 && s.cancelled.has(req.entries[0]) {
		req.sendInterrupt()
	}
}

// recordCancelledAttempts keeps the result of a request for the history of its cancelled events, unless it has
// succeeded. It reports whether the request had no other events, so that its result has no consequence.
func (s *scheduler) recordCancelledAttempts(req *request, result Result, eventCount int) (hadNoOthers bool) {
	if !s.cancelled.hasAny(req.entries) {
		return false
	}
	s.pending.markUrgent() // A checkpoint can now decide.
	if result.OK() {
		return false
	}

	hadNoOthers = true
	for _, event := range req.entries[:eventCount] {
		if s.cancelled.has(event) {
			s.pending.addCancelledAttempt(s.newFailure(req, event, result))
		} else {
			hadNoOthers = false
		}
	}
	return hadNoOthers
}

// knowsMoreOf reports whether the tables may lack something about a cancelled event: an attempt, its result, or its
// parked row.
func (s *scheduler) knowsMoreOf(request *parked.Cancellation) bool {
	queue := s.queues.byAggregate[request.Aggregate()]
	hasSucceeded := slices.ContainsFunc(s.pending.changes.completed, func(c completion) bool { return c.eventID == request.EventID })
	isWithWorker := s.settings.Leased != nil && s.cancelled.leftToWorkers[request.EventID]

	return queue.has(request.EventID) || s.pending.isTouched[queue] || hasSucceeded || isWithWorker || s.inFlight.preResetRequests > 0
}

// has reports whether an event waits or is in flight in the queue, which may be nil.
func (q *aggregateQueue) has(eventID string) bool {
	return q != nil && slices.ContainsFunc(q.events, func(e *queuedEvent) bool { return e.EventID == eventID })
}
