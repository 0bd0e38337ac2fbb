package fleet

import (
	"context"
	"database/sql"

	"outlog/store"
)

// describePreviousLog describes the site log that the node is about to leave. Headquarters counts
// the lost events from this description. The result is nil if the node has had no site log yet.
// The new site log will start after startPosition.
func (u *Upstream) describePreviousLog(
	ctx context.Context, saved savedCursor, startPosition int64,
) (*PreviousLog, error) {
	contact := saved.contact
	if contact.LogName == "" {
		return nil, nil
	}
	previous := &PreviousLog{
		Name:          contact.LogName,
		LastSeq:       saved.seq,
		FirstSeq:      contact.FirstSeq,
		StartPosition: contact.StartPosition,
	}

	var err error
	if previous.ResendCount, err = u.countResends(ctx, saved, startPosition); err != nil {
		return nil, err
	}
	previous.Intact, err = u.isIntact(ctx, saved)
	return previous, err
}

// isKnownAtHeadquarters reports whether the last VerbTail request asked for this site log, and
// headquarters had it.
func (u *Upstream) isKnownAtHeadquarters(logName string) bool {
	return u.lastTail.Exists && u.logName == logName
}

// canResumeAtCursor reports whether headquarters has every event up to the node's cursor. Otherwise a
// new site log must resend the whole local log.
func (u *Upstream) canResumeAtCursor() bool { return u.lastTail.HasLastAcked }

// endAtHeadquarters returns the sequence number and the local position of the last event that
// headquarters has in the node's previous site log. A log that headquarters lacks counts as empty.
func (u *Upstream) endAtHeadquarters(previous contactState) (seq uint64, position int64) {
	if u.isKnownAtHeadquarters(previous.LogName) {
		return u.lastTail.LastSeq, u.lastTail.Position
	}

	// An empty log ends just before its first sequence number.
	firstSeq := max(previous.FirstSeq, 1) // FirstSeq is 0 if an older version began the log.
	return firstSeq - 1, 0
}

// countResends counts the events that a restored headquarters lacks, and that the node will send
// again in a new site log. That log starts after startPosition.
//
// Suppose the node has sent positions 1 to 100, and has pruned up to 70. If headquarters now ends
// at 60, it lacks 40 events. A new site log that starts after 70 resends 30 of them.
func (u *Upstream) countResends(ctx context.Context, saved savedCursor, startPosition int64) (uint64, error) {
	reader := u.reader
	endSeq, endPosition := u.endAtHeadquarters(saved.contact)

	count, err := countResendsAfter(ctx, reader, startPosition, endSeq, endPosition)
	if err != nil {
		return 0, err
	}
	if u.canResumeAtCursor() {
		return count, nil
	}

	// The node will resend its whole local log, including the old events that pruning has kept.
	keptCount, err := countResendsKeptByPruning(ctx, reader, saved.prunedThrough, endSeq)
	return count + keptCount, err
}

// countResendsAfter counts the events after startPosition that the node has sent and headquarters
// lacks. At headquarters, the site log ends at endSeq, with the event at endPosition.
func countResendsAfter(
	ctx context.Context, q store.Querier, startPosition int64, endSeq uint64, endPosition int64,
) (count uint64, err error) {
	// Parked events are sent late, so positions are in order only within one publication.
	const (
		lacksWholePublication  = `pub.first_stream_seq > :end_seq`
		lacksRestOfPublication = `(pub.last_stream_seq > :end_seq AND event.position > :end_position)`
	)

	// Count rows instead of subtracting positions, because backups and retention leave holes.
	err = q.QueryRowContext(ctx, `
		SELECT count(*)
		FROM outlog_upstream_publications pub
		JOIN outbox event ON event.position BETWEEN pub.first_position AND pub.last_position
		WHERE (`+lacksWholePublication+` OR `+lacksRestOfPublication+`) AND event.position > :start_position`,
		sql.Named("start_position", startPosition),
		sql.Named("end_seq", int64(endSeq)),
		sql.Named("end_position", endPosition),
	).Scan(&count)
	return count, err
}

// countResendsKeptByPruning counts the events up to prunedThrough that the node still has, and that it
// sent after endSeq. Pruning keeps an event while it is parked, for example because of a delay.
func countResendsKeptByPruning(
	ctx context.Context, q store.Querier, prunedThrough int64, endSeq uint64,
) (count uint64, err error) {
	err = q.QueryRowContext(ctx, `
		SELECT count(*)
		FROM outlog_upstream_publications pub
		JOIN outbox event ON event.position BETWEEN pub.first_position AND pub.last_position
		WHERE pub.last_position <= ? AND pub.last_stream_seq > ?`,
		prunedThrough, int64(endSeq)).Scan(&count)
	return count, err
}

// mayHaveLostEvents reports whether headquarters' last response (u.lastTail) shows that events may be
// lost. The node must then begin a new site log, which makes headquarters count the losses of the
// previous one.
func (u *Upstream) mayHaveLostEvents(ctx context.Context, saved savedCursor) (bool, error) {
	tail := u.lastTail
	hasReportedUnsentEvents := tail.ReportedHead != nil && tail.ReportedHead.Position > saved.position

	switch {
	case tail.BothRestored:
		// Both sides were restored, so both may lack the same events.
		return true, nil

	case hasReportedUnsentEvents:
		// If the local log no longer has the newest of those events, the node was restored.
		stillHasEvent, err := u.hasEvent(ctx, tail.ReportedHead.Position, tail.ReportedHead.ID)
		return !stillHasEvent, err

	case tail.Exists && tail.LastSeq < saved.seq:
		// Headquarters has fewer events than it has acknowledged, so it was restored. The site log
		// can continue only if the node still has all the missing events to send again.
		return u.hasPrunedMissingEvents(ctx, saved)
	}
	return false, nil
}

// hasPrunedMissingEvents reports whether the node has pruned any of the events that a restored
// headquarters has lost.
func (u *Upstream) hasPrunedMissingEvents(ctx context.Context, saved savedCursor) (bool, error) {
	if saved.contact.LogName == "" {
		return false, nil // The node has had no site log yet.
	}

	resendableCount, err := u.countResends(ctx, saved, saved.prunedThrough /* startPosition */)
	if err != nil {
		return false, err
	}
	missingCount := saved.seq - u.lastTail.LastSeq
	return missingCount > resendableCount, nil
}

// isIntact reports whether the site log that the node is about to leave shows no sign of lost
// events.
func (u *Upstream) isIntact(ctx context.Context, saved savedCursor) (bool, error) {
	if !u.isKnownAtHeadquarters(saved.contact.LogName) {
		return false, nil
	}

	mayHaveLostEvents, err := u.mayHaveLostEvents(ctx, saved)
	if err != nil {
		return false, err
	}
	if mayHaveLostEvents {
		return false, nil
	}

	if u.lastTail.EventID == "" {
		return true, nil // The site log is empty.
	}
	// The node must still have the last event that headquarters has received.
	return u.hasEvent(ctx, u.lastTail.Position, u.lastTail.EventID)
}

// hasEvent reports whether the local log has this event at this position.
func (u *Upstream) hasEvent(ctx context.Context, position int64, eventID string) (bool, error) {
	const query = `SELECT 1 FROM outbox WHERE position = ? AND event_id = ?`

	return store.Found(u.reader.QueryRowContext(ctx, query, position, eventID), new(int))
}
