package pull

import (
	"context"
	"slices"

	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/targetfile"
	"outlog/internal/engine/dispatch"
)

// This file moves leases to another target's queue. Their workers keep using the route of the first one. The pullers
// must come from Pull.Open.

var resultMoved = dispatch.Result{Verdict: dispatch.Requeued, Status: "its lease has moved to another target", KeepsLease: true}

// OpenEvents returns the events for which a worker may still answer, or has an answer that is not recorded.
func OpenEvents(puller kind.Puller) (eventIDs []string) {
	q := puller.(*queue)
	q.mu.Lock()
	defer q.mu.Unlock()

	for _, record := range q.leaseFile.open {
		eventIDs = append(eventIDs, record.EventID)
	}
	return eventIDs
}

// Move gives the leases and answers of some events to another queue. The calls of Send that wait for them return
// without a result. Calls must not overlap.
func Move(from, to kind.Puller, eventIDs []string) {
	giver, heir := from.(*queue), to.(*queue)
	giver.mu.Lock()
	defer giver.unlock()
	heir.mu.Lock()
	defer heir.unlock() // The heir's file is written first, so a kill loses no lease.

	var moved []leaseRecord
	for _, record := range giver.leaseFile.open {
		a := giver.answers[record.EventID]
		isBeingRecorded := a != nil && a.isClaimed
		if slices.Contains(eventIDs, record.EventID) && !isBeingRecorded {
			moved = append(moved, record)
		}
	}

	for _, record := range moved {
		if l := giver.leases[record.Receipt]; l != nil {
			record = l.record()
			giver.finishLease(l, resultMoved)
		}
		if !heir.leaseFile.open[record.Receipt].IsOpen() { // A kill may have interrupted an earlier move.
			record.Move = &targetfile.Move{From: giver.env.Name, To: heir.env.Name}
			heir.leaseFile.write(record)
			heir.restore(record)
		}
	}
	heir.leaseFile.flush()

	for _, record := range moved {
		delete(giver.restoredLeases, record.EventID)
		delete(giver.answers, record.EventID)
		delete(giver.expired, record.EventID)
		giver.leaseFile.end(record.Receipt)
	}
}

// Await is Send for a target without workers, which only has the leases that it has inherited.
func Await(ctx context.Context, puller kind.Puller, e kind.Event) (_ dispatch.Result, isLeased bool) {
	q := puller.(*queue)
	q.mu.Lock()
	l := q.earlierLease(e)
	if l == nil {
		q.forgetExpired(e.ID)
	}
	q.unlock()

	if l == nil {
		return dispatch.Result{}, false
	}
	return q.awaitResult(ctx, l), true
}

// receiptAction applies a request to one receipt of a queue, whose mu is held. It returns false if the lease is over.
type receiptAction func(q *queue, receipt string) bool

// applyToMoved applies an action to those receipts whose leases have moved to any of the pullers, and returns the
// receipts that remain refused.
func applyToMoved(pullers func() []kind.Puller, receipts []string, action receiptAction) (refused []string, err error) {
	if len(receipts) == 0 || pullers == nil {
		return receipts, nil
	}

	for _, puller := range pullers() {
		q := puller.(*queue)
		if err := q.checkExpired(receipts); err != nil {
			return nil, err
		}

		q.mu.Lock()
		receipts = slices.DeleteFunc(receipts, func(receipt string) bool {
			record := q.leaseFile.open[receipt]
			mayBeMoved := record.Move != nil || !record.IsOpen() // An ended one can only be a repeat.
			return mayBeMoved && action(q, receipt)
		})
		q.unlock()
	}
	return receipts, nil
}
