package delivery

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"outlog/relay"
	"outlog/store"
)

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
const maxFaultsPerKind = 5

// AddFault counts a fault, and lists it unless its kind has reached maxFaultsPerKind.
func (r *StreamResult) AddFault(fault StreamFault, format string, args ...any) {
	fault.Detail = fmt.Sprintf(format, args...)
	if r.Found == nil {
		r.Found = map[FaultKind]uint64{}
	}
	r.Found[fault.Kind] += fault.LastSeq - fault.FirstSeq + 1

	sameKindCount := 0
	for _, other := range r.Faults {
		if other.Kind == fault.Kind {
			sameKindCount++
		}
	}
	if sameKindCount < maxFaultsPerKind {
		r.Faults = append(r.Faults, fault)
	}
}

// Summarize sorts the faults, and sets OK and Detail. matched is the number of correct messages.
func (r *StreamResult) Summarize(matched uint64, tail relay.Tail) {
	slices.SortStableFunc(r.Faults, func(a, b StreamFault) int { return cmp.Compare(a.FirstSeq, b.FirstSeq) })
	r.OK = len(r.Faults) == 0

	if r.OK && !tail.Exists {
		r.Detail = "nothing is published, and there is no stream"
		return
	}
	if r.OK {
		r.Detail = fmt.Sprintf("%d events at their sequences, from %d to %d", matched, tail.FirstSeq, tail.LastSeq)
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

// PositionsSuffix describes the affected events for the end of Detail. It returns "" if they are
// not known.
func (f *StreamFault) PositionsSuffix() string {
	if f.FirstPosition == 0 {
		return ""
	}
	return fmt.Sprintf(": the events at positions %d to %d", f.FirstPosition, f.LastPosition)
}
