package node

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"outlog/internal/base/private"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
	"outlog/relay"
	"outlog/store"
)

// streamCheck is the name of the check that compares the stream with the log.
const streamCheck = "events on the stream"

// FaultKind is one way in which a stream can differ from its log.
type FaultKind string

const (
	// FaultTail means that the stream ends before the last published event.
	FaultTail FaultKind = "tail"
	// FaultHole means that messages are missing in the middle of the stream.
	FaultHole FaultKind = "hole"
	// FaultGhost means that the stream has an event that is not in the log, although the
	// message carries this log's id.
	FaultGhost FaultKind = "ghost"
	// FaultStray means that a message on the stream was published by something other than
	// this log's relay.
	FaultStray FaultKind = "stray"
	// FaultOrder means that an event of the log is at the wrong sequence.
	FaultOrder FaultKind = "order"
)

// StreamFault describes one difference between the stream and the log.
type StreamFault struct {
	Kind     FaultKind `json:"kind"`
	FirstSeq uint64    `json:"first_seq"`
	LastSeq  uint64    `json:"last_seq"`
	// FirstPosition and LastPosition are the positions of the affected events, or 0 if
	// they are not known.
	FirstPosition int64 `json:"first_position,omitempty"`
	LastPosition  int64 `json:"last_position,omitempty"`
	// EventID is the event id that the message contains.
	EventID string `json:"event_id,omitempty"`
	Detail  string `json:"detail"`
}

// StreamResult is the result of comparing the stream with the log.
type StreamResult struct {
	store.Result
	// Found counts the faulty messages of each kind. For FaultTail and FaultHole, it
	// counts the missing sequences.
	Found map[FaultKind]uint64 `json:"found,omitempty"`
	// Faults describes the first five faults of each kind, sorted by sequence.
	Faults []StreamFault `json:"faults,omitempty"`
}

// maxFaultsPerKind limits the faults of one kind in StreamResult.Faults.
const maxFaults = 5

// addFault counts a fault, and lists it unless its kind has reached maxFaultsPerKind.
func (r *StreamResult) add(f StreamFault, format string, args ...any) {
	f.Detail = fmt.Sprintf(format, args...)
	if r.Found == nil {
		r.Found = map[FaultKind]uint64{}
	}
	r.Found[f.Kind] += f.LastSeq - f.FirstSeq + 1

	described := 0
	for _, o := range r.Faults {
		if o.Kind == f.Kind {
			described++
		}
	}
	if described < maxFaults {
		r.Faults = append(r.Faults, f)
	}
}

// summarize sorts the faults, and sets OK and Detail. matched is the number of correct messages.
func (r *StreamResult) conclude(agree uint64, tail relay.Tail) {
	slices.SortStableFunc(r.Faults, func(a, b StreamFault) int { return cmp.Compare(a.FirstSeq, b.FirstSeq) })
	r.OK = len(r.Faults) == 0

	if r.OK && !tail.Exists {
		r.Detail = "nothing is published, and there is no stream"
		return
	}
	if r.OK {
		r.Detail = fmt.Sprintf("%d events at their sequences, from %d to %d", agree, tail.FirstSeq, tail.LastSeq)
		return
	}

	var parts []string
	for _, k := range []FaultKind{FaultTail, FaultHole, FaultGhost, FaultStray, FaultOrder} {
		if n := r.Found[k]; n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, k))
		}
	}
	r.Detail = fmt.Sprintf("%s: %s", strings.Join(parts, ", "), r.Faults[0].Detail)
}

// VerifyStream compares the stream with the log, and reports the differences. It checks
// that each published event is at its recorded sequence, and that the stream has no other
// messages. It ignores events that have expired, or that are published during the check.
// It takes about 5 µs per event, and keeps no snapshot of the database open.
func (n *Node) VerifyStream(ctx context.Context) (StreamResult, error) {
	if n.relay == nil {
		return StreamResult{
			Result: store.Result{Name: streamCheck, OK: true, Detail: "the node publishes nothing"},
		}, nil
	}

	// Start over if the relay has repaired the stream during the comparison.
	const maxAttempts = 3
	for attempt := 1; ; attempt++ {
		repairsBefore := n.relay.Status().Reconciled
		result, err := n.verifyStream(ctx)
		wasRepaired := n.relay.Status().Reconciled != repairsBefore
		if !wasRepaired || attempt == maxAttempts {
			return result, err
		}
	}
}

func (n *Node) verifyStream(ctx context.Context) (r StreamResult, err error) {
	r.Name = streamCheck

	// Read the relay's cursor before the stream's tail. The stream then must have every event up to
	// that cursor, even while the relay keeps publishing.
	expected, err := readPublished(ctx, private.Reader(n.db).DB)
	if err != nil {
		return r, err
	}
	tail, err := n.broker.Tail(ctx)
	if err != nil {
		return r, err
	}

	takeover, err := consumerstate.ReadTakeover(ctx, n.db)
	if err != nil {
		return r, err
	}
	tail.FirstSeq = max(tail.FirstSeq, takeover.AfterSeq+1) // Earlier messages need not match the log.
	expected.from(tail.FirstSeq)

	a := &audit{
		node:     n,
		result:   &r,
		tail:     tail,
		expected: expected,
		seq:      max(tail.FirstSeq, 1) - 1,
	}
	err = a.run(ctx)
	r.conclude(a.agree, tail)
	return r, err
}

// streamVerifier holds the state of one comparison of the stream with the log.
type audit struct {
	node     *Node
	result   *StreamResult
	tail     relay.Tail // It was read before the scan.
	expected *published
	seq      uint64 // All sequences up to this one are checked.
	highest  int64  // It is the highest position among the matched messages.
	agree    uint64 // It counts the messages that are at the right sequence.
}

func (a *audit) run(ctx context.Context) error {
	if a.tail.Exists {
		if err := a.scanMessages(ctx); err != nil {
			return err
		}
	}
	return a.end(ctx)
}

// scanMessages checks each message up to the tail, and the gaps between them.
func (a *audit) scanMessages(ctx context.Context) error {
	err := a.node.broker.Scan(ctx, func(seq uint64, m relay.Message) error {
		if seq < a.tail.FirstSeq || seq > a.tail.LastSeq {
			return nil
		}
		if err := a.passTo(ctx, seq); err != nil {
			return err
		}
		a.seq = seq
		return a.message(ctx, seq, &m)
	})
	if err != nil {
		return err
	}
	return a.passTo(ctx, a.tail.LastSeq+1)
}

// checkGapBefore reports a FaultHole if sequences are missing between the last message and seq.
func (a *audit) passTo(ctx context.Context, seq uint64) error {
	first, last, err := a.expected.skipTo(ctx, seq)
	if err != nil {
		return err
	}

	if hasGap := seq > a.seq+1; !hasGap {
		return nil
	}

	// The missing messages may have expired since the scan began.
	now, err := a.node.broker.Tail(ctx)
	if err != nil {
		return err
	}
	if seq <= now.FirstSeq {
		return nil
	}

	h := StreamFault{
		Kind:          FaultHole,
		FirstSeq:      a.seq + 1,
		LastSeq:       seq - 1,
		FirstPosition: first,
		LastPosition:  last,
	}
	a.result.add(h, "sequences %d to %d are missing on the stream%s",
		h.FirstSeq, h.LastSeq, h.events())
	return nil
}

// checkTail reports a FaultTail if the stream ends before the relay's stored cursor.
func (a *audit) end(ctx context.Context) error {
	if a.tail.LastSeq >= a.expected.through {
		return nil
	}

	f := StreamFault{Kind: FaultTail, FirstSeq: a.tail.LastSeq + 1, LastSeq: a.expected.through}
	_, _, err := a.expected.skipTo(ctx, f.FirstSeq)
	if err != nil {
		return err
	}
	if next := a.expected.page; len(next) > 0 {
		f.FirstSeq = next[0].seq // The stream may have begun far above 1, if it was ever recreated.
	}
	f.FirstPosition, f.LastPosition, err = a.expected.skipTo(ctx, a.expected.through+1)
	if err != nil {
		return err
	}

	what := "there is no stream"
	if a.tail.Exists {
		what = fmt.Sprintf("the stream ends at sequence %d", a.tail.LastSeq)
	}
	a.result.add(f, "%s, and the log has published more%s", what, f.events())
	return nil
}

// positionsSuffix describes the affected events for the end of Detail. It returns "" if they are
// not known.
func (f *StreamFault) events() string {
	if f.FirstPosition == 0 {
		return ""
	}
	return fmt.Sprintf(": the events at positions %d to %d", f.FirstPosition, f.LastPosition)
}

// message compares a message with the event that should be at its sequence.
func (a *audit) message(ctx context.Context, seq uint64, m *relay.Message) error {
	want, published, err := a.expected.at(ctx, seq)
	if err != nil {
		return err
	}

	e := &m.Record
	isExpectedEvent := published && want.eventID == e.EventID && want.position == e.Position
	switch {
	case m.LogID != a.node.log.ID():
		f := StreamFault{Kind: FaultStray, FirstSeq: seq, LastSeq: seq, EventID: e.EventID}
		a.result.add(f, "sequence %d holds a message that no relay of this log wrote", seq)
		return nil
	case isExpectedEvent:
		a.recordMatch(e.Position)
		return nil
	case e.Position <= a.expected.pruned:
		return nil // The log no longer knows the sequence of a pruned event.
	}

	known, late, pruned, err := a.node.findInLog(ctx, seq, e.Position, e.EventID)
	if err != nil {
		return err
	}
	if e.Position <= pruned { // The event was pruned during the comparison.
		a.expected.pruned = pruned
		return nil
	}

	f := StreamFault{
		Kind:          FaultOrder,
		FirstSeq:      seq,
		LastSeq:       seq,
		FirstPosition: e.Position,
		LastPosition:  e.Position,
		EventID:       e.EventID,
	}
	switch {
	case !known:
		f.Kind = FaultGhost
		a.result.add(f, "sequence %d holds event %q at position %d, which the log does not have: "+
			"the log has lost it, or another writer published it", seq, e.EventID, e.Position)
	case published:
		a.result.add(f, "sequence %d holds the event at position %d, "+
			"but the log published the one at position %d there", seq, e.Position, want.position)
	case seq <= a.expected.through:
		a.result.add(f, "sequence %d holds the event at position %d, but the log published nothing there",
			seq, e.Position)
	case e.Position <= a.highest && !late:
		// No sequences are recorded beyond the stored cursor, so only the order can be checked.
		a.result.add(f, "sequence %d holds the event at position %d, after the one at position %d",
			seq, e.Position, a.highest)
	default:
		a.recordMatch(e.Position)
	}
	return nil
}

func (a *audit) recordMatch(position int64) {
	a.agree++
	a.highest = max(a.highest, position)
}

// findInLog reports whether the log has the event at this position. wasParked is true if the relay
// has parked the event, or has just published it from there at seq. Such an event may follow later
// ones on the stream. prunedThrough is the last position that was pruned.
func (n *Node) findInLog(
	ctx context.Context, seq uint64, position int64, eventID string,
) (known, late bool, pruned int64, err error) {
	err = private.Reader(n.db).QueryRowContext(ctx, `
		SELECT
			EXISTS (SELECT 1 FROM outbox WHERE position = ?1 AND event_id = ?2),
			EXISTS (SELECT 1 FROM `+parked.OfRelay+` WHERE event_id = ?2)
				OR EXISTS (SELECT 1 FROM outlog_publications WHERE first_position = ?1 AND first_stream_seq = ?3),
			(SELECT pruned_through FROM outlog_meta)`,
		position, eventID, int64(seq)).Scan(&known, &late, &pruned)
	return known, late, pruned, err
}
