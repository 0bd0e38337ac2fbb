package subscription

import (
	"crypto/rand"
	"fmt"
	"slices"

	"outlog/internal/base/tally"
)

// This file models a source: its log, its relay and its stream. Time counts in hours.

const unlimited = 9999

// eventSet is a set of events, by their numbers.
type eventSet [230]bool

type eventState int

const (
	unsent eventState = iota
	waiting
	lostByStream // It is parked for a replay.
	published
	cancelled
)

type modelEvent struct {
	id                          string
	number, aggregate, position int
	dueAt, refusedUntil         int
	state                       eventState
	isPruned                    bool
	publishedAt, published      int // the latter counts publications
	seq                         uint64
}

func (e *modelEvent) isParked() bool { return e.state == waiting || e.state == lostByStream }

type modelMessage struct {
	modelEvent
	log      string
	hasTally bool
	before   tally.Tally

	// Only the oracle reads these.
	follows  string   // the previous event of its aggregate
	isBefore eventSet // the events that were published before it, by number
}

func (m *modelMessage) summary() message {
	msg := message{seq: m.seq, logID: m.log, eventID: m.id, hasTally: m.hasTally}
	if m.hasTally {
		msg.before = m.before
	}
	return msg
}

// modelDatabase is what a backup of the source contains.
type modelDatabase struct {
	log                   string
	events                []modelEvent
	cursor, prunedThrough int
	replayThrough         int
	seq                   uint64
	lastID                string
	tally                 tally.Tally
	talliedThrough        int // the cursor when the tally was last saved
	isTallyStale          bool
	isPublished           eventSet
}

func (d modelDatabase) clone() modelDatabase {
	d.events = slices.Clone(d.events)
	return d
}

type modelSource struct {
	modelDatabase
	now, maxAge, maxMessages int
	stream                   []modelMessage
	lastSeq                  uint64
	isOldVersion             bool // It publishes no tallies.
	createdAt                int64
	incarnation              int      // A change ends all readers.
	ever                     []string // the id of each message that was ever published
}

const modelWindow = 6 // relay.Options.WindowRows

func (s *modelSource) newLog() {
	s.modelDatabase = modelDatabase{log: fmt.Sprint("log", s.incarnation, "-", len(s.ever), s.log)}
	s.tally = tally.Empty(s.log)
}

// deploy starts a version of the source. Today's counts again if an older one has repaired the stream, or has
// pruned what it had published.
func (s *modelSource) deploy(isOldVersion bool) {
	if s.isOldVersion = isOldVersion; isOldVersion || (!s.isTallyStale && s.prunedThrough <= s.talliedThrough) {
		return
	}

	s.tally, s.isTallyStale, s.talliedThrough = tally.Empty(s.log), false, s.cursor
	for _, e := range s.events {
		if e.state == published && !e.isPruned {
			s.tally = s.tally.Plus(tally.Of(e.id))
		}
	}
	if s.prunedThrough > 0 {
		s.tally = s.tally.Plus(tally.Of(rand.Text()))
	}
}

func (s *modelSource) end() streamEnd {
	end := streamEnd{exists: true, isEmpty: len(s.stream) == 0, createdAt: s.createdAt, last: message{seq: s.lastSeq}}
	if !end.isEmpty {
		end.last = s.at(s.lastSeq).summary()
	}
	return end
}

func (s *modelSource) firstSeq() uint64 { return s.lastSeq + 1 - uint64(len(s.stream)) }

func (s *modelSource) append(e modelEvent) {
	e.position, e.state, e.isPruned = len(s.events)+1, unsent, false
	s.events = append(s.events, e)
}

// relay handles one window: first the log's next events, then the parked ones that are due. A replay
// begins with the lost ones, and the others wait for its end.
func (s *modelSource) relay() {
	for i := range s.events[:s.cursor] {
		if e := &s.events[i]; e.state == lostByStream {
			s.publishOrPark(e)
		}
	}

	passed := s.cursor
	for ; s.cursor < min(len(s.events), passed+modelWindow); s.cursor++ {
		if e := &s.events[s.cursor]; e.state == unsent {
			s.publishOrPark(e)
		}
	}
	for i := range s.events[:passed] {
		if e := &s.events[i]; e.state == waiting && passed >= s.replayThrough {
			s.publishOrPark(e)
		}
	}
	if !s.isOldVersion {
		s.talliedThrough = s.cursor
	}
	s.expire()
}

func (s *modelSource) drain() {
	for s.cursor < len(s.events) {
		s.relay()
	}
	s.relay()
}

func (s *modelSource) publishOrPark(e *modelEvent) {
	if e.state = waiting; max(e.dueAt, e.refusedUntil) > s.now {
		return
	}
	follows := ""
	for i := range s.events[:e.position-1] {
		switch earlier := &s.events[i]; {
		case earlier.aggregate != e.aggregate:
		case earlier.isParked():
			return
		case earlier.state == published:
			follows = earlier.id
		}
	}

	s.lastSeq++
	s.ever = append(s.ever, e.id)
	e.state, e.publishedAt, e.published, e.seq = published, s.now, len(s.ever), s.lastSeq
	s.stream = append(s.stream, modelMessage{
		modelEvent: *e, log: s.log, hasTally: !s.isOldVersion, before: s.tally, follows: follows, isBefore: s.isPublished,
	})
	s.isPublished[e.number] = true
	s.seq, s.lastID, s.tally = s.lastSeq, e.id, s.tally.Plus(tally.Of(e.id))
}

func (s *modelSource) expire() {
	for len(s.stream) > s.maxMessages || (len(s.stream) > 0 && s.stream[0].publishedAt < s.now-s.maxAge) {
		s.stream = s.stream[1:]
	}
}

func (s *modelSource) prune(through int) {
	s.prunedThrough = max(s.prunedThrough, min(through, s.cursor))
	for i := range s.events[:s.prunedThrough] {
		s.events[i].isPruned = !s.events[i].isParked()
	}
}

func (s *modelSource) at(seq uint64) *modelMessage {
	if len(s.stream) == 0 || seq < s.stream[0].seq || seq > s.lastSeq {
		return nil
	}
	return &s.stream[seq-s.stream[0].seq]
}

// unpublish makes the relay publish an event again.
func (s *modelSource) unpublish(e *modelEvent) {
	s.tally, s.isPublished[e.number] = s.tally.Minus(tally.Of(e.id)), false
	if e.state = unsent; e.position <= s.cursor {
		e.state = lostByStream
	}
}

func (s *modelSource) rebuild() {
	s.createdAt++
	s.stream, s.lastSeq = nil, 0
	if s.incarnation++; s.seq > 0 {
		s.lastSeq = s.seq + 10_000
	}
	s.republish()
}

// republish follows cursorForRebuild and truncateAfterPosition of package relay.
func (s *modelSource) republish() {
	isRecent := func(e *modelEvent) bool { return e.publishedAt >= s.now-s.maxAge }

	s.replayThrough, s.cursor = max(s.replayThrough, s.cursor), s.prunedThrough
	for _, e := range s.events[s.prunedThrough:] {
		if e.state == published && !isRecent(&e) {
			s.cursor = e.position
		}
	}
	s.isTallyStale = s.isOldVersion
	s.seq, s.lastID = s.lastSeq, ""

	for i := range s.events {
		if e := &s.events[i]; e.state == published && !e.isPruned && isRecent(e) {
			s.unpublish(e)
		}
	}
}

// loseTail drops the newest messages, as a server does in a power cut. Their sequences are used again.
func (s *modelSource) loseTail(count int) {
	if count >= len(s.stream) {
		return
	}
	for _, m := range s.stream[len(s.stream)-count-1:] {
		if m.position > len(s.events) || s.events[m.position-1] != m.modelEvent {
			s.rebuild() // The log no longer knows what was there.
			return
		}
	}
	s.isTallyStale = s.isOldVersion
	s.incarnation++
	s.stream = slices.Clone(s.stream[:len(s.stream)-count])
	last := s.stream[len(s.stream)-1]
	s.replayThrough = max(s.replayThrough, s.cursor)
	s.lastSeq, s.seq, s.lastID, s.cursor = last.seq, last.seq, last.id, s.prunedThrough
	for _, e := range s.events {
		if e.state == published && e.published <= last.published {
			s.cursor = max(s.cursor, e.position)
		}
	}
	for i := range s.events {
		if e := &s.events[i]; e.state == published && e.published > last.published {
			s.unpublish(e)
		}
	}
}

// takeOver continues an external stream with another database, as planContinue of package relay does.
func (s *modelSource) takeOver() {
	atCursor := s.at(s.seq)
	if (atCursor != nil && atCursor.id == s.lastID) || (len(s.stream) > 0 && s.seq < s.stream[0].seq) {
		s.seq = s.lastSeq
	} else {
		s.republish()
	}
}
