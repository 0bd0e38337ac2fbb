package subscription

import "outlog/internal/base/tally"

// cursor is how far a subscription has read. It is stored as JSON, together with the events that it has passed.
type cursor struct {
	// Seq and EventID identify the last message that was passed. They only save work, and prove nothing.
	Seq     uint64 `json:"seq,omitzero"`
	EventID string `json:"event_id,omitzero"`

	Position int64 `json:"position,omitzero"` // of that message in the source's log; only for operators

	LogID  string      `json:"log_id,omitzero"` // of the source; "" before its first message
	Latest tally.Tally `json:"latest,omitzero"` // the source's tally with the last message

	IsOnServer bool `json:"on_server,omitzero"` // The stream is not embedded in its source; only for advice.

	HasContact bool  `json:"has_contact,omitzero"`
	Start      start `json:"start,omitzero"`
	Stop       stop  `json:"stop,omitzero"`

	// These count the source's events that the subscription has not read.
	Missing int64 `json:"missing,omitzero"`  // before Beginning
	Skipped int64 `json:"skipped,omitzero"`  // before Now
	GivenUp int64 `json:"given_up,omitzero"` // in accepted gaps

	UncountedGaps int64 `json:"uncounted_gaps,omitzero"` // accepted gaps of unknown size
}

// start says at which message a subscription will settle its first tally. It is zero once that has happened.
type start struct {
	Cause startCause `json:"cause"`

	// IsFixed is true if the message must be the one after cursor.Seq. Otherwise it is the next that is read.
	IsFixed bool `json:"is_fixed,omitzero"`

	// Stream is when the stream was created in which cursor.Seq counts.
	Stream int64 `json:"stream,omitzero"`

	// NeedsAll also allows the source's very first event, wherever a rebuild has put it.
	NeedsAll bool `json:"needs_all,omitzero"`
}

type startCause string

const (
	atFirstEvent startCause = "first"     // Nothing that the source has ever published may be missing.
	atBeginning  startCause = "beginning" // of the stream
	atNow        startCause = "now"
	afterAccept  startCause = "accept"
)

// stop describes the first message that the subscription could not pass. It outlasts that message, so that a
// gap does not disappear when the stream expires.
type stop struct {
	State   State  `json:"state"`
	Seq     uint64 `json:"seq"`
	LogID   string `json:"log_id"`
	Earlier int64  `json:"earlier"`  // the number of events that the source had published before it
	LastSeq uint64 `json:"last_seq"` // the end of the stream, when it was last seen
}

// message is what the rule needs of a message on the stream.
type message struct {
	seq      uint64
	logID    string // "" if no relay has written it, or the stream does not have it
	eventID  string
	position int64
	before   tally.Tally
	hasTally bool
}

func (m message) after() tally.Tally { return m.before.Plus(tally.Of(m.eventID)) }

// streamEnd is the end of a source's stream at one moment.
type streamEnd struct {
	exists, isEmpty bool
	createdAt       int64 // tells the stream from its replacement
	isRebuilt       bool  // It did not begin at sequence 1.
	hasMark         bool  // Its source has claimed it, which it does only on a server.
	last            message
}

// begin fixes the start of a new subscription, at its first contact with the source's server.
func (c *cursor) begin(m memory, cause startCause, end streamEnd) {
	c.HasContact = true
	c.Start, c.Stop = start{Cause: cause, Stream: end.createdAt}, stop{}

	switch {
	case cause == atFirstEvent:
		c.Start.NeedsAll = true
	case cause == atBeginning && !end.isEmpty:
		// The oldest message may expire before it is read, so any message will do.
	case end.last.hasTally:
		c.startAt(m, end.last.after())
		c.moveTo(end.last)
	default:
		// Only the next message can tell the tally at this sequence.
		hasNeverPublished := end.exists && end.last.seq == 0
		c.Seq = end.last.seq
		c.Start.IsFixed = true
		c.Start.NeedsAll = cause == atBeginning || hasNeverPublished
	}
}

// mustFixNowAt reports whether Now, which has found no stream at its first contact, means this stream's end. A
// source's first stream has only new events. A rebuilt one begins with the source's history.
func (c *cursor) mustFixNowAt(end streamEnd) bool {
	return c.Start.Cause == atNow && c.Start.Stream == 0 && end.isRebuilt
}

// resume returns the cursor for a new reader of an existing stream.
func (c cursor) resume(end streamEnd) cursor {
	// Another stream may use the same sequences again, so a fixed start needs all of it.
	if c.Start.IsFixed && c.Start.Stream != end.createdAt {
		c.Seq, c.EventID = 0, ""
	}
	if c.isStarting() {
		c.Start.Stream = end.createdAt
	}
	if end.hasMark || !end.isEmpty { // An empty stream may not be claimed yet.
		c.IsOnServer = end.hasMark
	}

	// If the stream ends with the cursor's message, a stop was about another stream, such as a wrong server's.
	if end.last.logID != "" && end.last.seq == c.Seq && end.last.eventID == c.EventID {
		c.Stop = stop{}
	}
	return c
}

// accept gives up what the stop has reported. Reading continues at a sequence, or if that is 0, at the first
// unread message.
func (c *cursor) accept(seq uint64) {
	c.UncountedGaps++ // until startAt has counted its events
	if c.LogID != c.Stop.LogID {
		c.LogID, c.Latest = c.Stop.LogID, tally.Tally{}
	}
	if seq == 0 && c.Stop.State == OtherLog { // The stream may repeat the old log before that.
		seq = c.Stop.Seq
	}
	if seq > 0 {
		c.Seq, c.EventID = seq-1, ""
	}
	c.Start, c.Stop = start{Cause: afterAccept}, stop{}
}

func (c *cursor) isStarting() bool { return c.Start != start{} }

// mayStartAt reports whether a pending start allows the message with this sequence.
func (c *cursor) mayStartAt(seq uint64) bool {
	return c.isStarting() && c.Start.Cause != atFirstEvent && (!c.Start.IsFixed || seq == c.Seq+1)
}

// startAt gives up the unread events of a tally, and counts them.
func (c *cursor) startAt(m memory, t tally.Tally) {
	unread := max(t.Count-c.Latest.Count, 0)
	switch c.Start.Cause {
	case atBeginning:
		c.Missing += unread
	case atNow:
		c.Skipped += unread
	case afterAccept:
		c.GivenUp += unread
		if unread > 0 {
			c.UncountedGaps = max(c.UncountedGaps-1, 0) // An earlier release may have accepted it.
		}
	}

	m.unsettleAll()
	m.settle(t)
	c.Latest, c.Start = t, start{}
}

func (c *cursor) moveTo(msg message) {
	c.Seq, c.EventID, c.LogID = msg.seq, msg.eventID, msg.logID
	c.Position = msg.position
	c.Stop = stop{}
}
