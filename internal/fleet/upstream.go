package fleet

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"

	"outlog/broker"
	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/source/capturestate"
	"outlog/outbox"
	"outlog/relay"
	"outlog/store"
)

// Upstream is the relay.Publisher that sends a site's events to headquarters. To the relay, the
// site log looks like a stream that retains only its last message. Recreate begins a new site
// log, and deletes nothing at headquarters.
type Upstream struct {
	db      *store.DB
	subject string
	logID   string
	host    string
	file    string // It is the platform.FileID of db.

	// These fields are shared with other goroutines.
	way       atomic.Pointer[peerConn]
	connected atomic.Pointer[string] // It is the PeerID of the last response in this process.
	answers   atomic.Int64
	reporter  reporter

	// The remaining fields belong to the relay's goroutine.

	// activeConn is the connection of the last request. The next request switches to configuredConn.
	used *peerConn
	// probeDone is false if the next VerbTail request must be a probe; see Request.IsProbe.
	responded bool
	// logName is the name of the site log. It is "" before the first request.
	name string
	// lastTail is the response to the last VerbTail request.
	looked Answer

	pieces   bool
	captures bool
	backlog  delivery.SiteBacklog
	size     size
	upload   Upload // Its Offset is that of the next piece to send.
}

// peerConn is a connection to headquarters, with its PeerID.
type peerConn struct {
	line *broker.Line
	peer string
}

var _ relay.Publisher = (*Upstream)(nil)

// Subject is the first token of the subject that a site publishes to. The second is the site's
// name.
const Subject = "up"

// NewUpstream returns a publisher for the log in db. It does not connect. The caller must call
// SetConnection next.
func NewUpstream(db *store.DB, logID, site string) *Upstream {
	host, _ := os.Hostname()
	return &Upstream{
		db:      db,
		subject: Subject + "." + site,
		logID:   logID,
		host:    cmp.Or(host, "?") + ":" + db.Path(),
		file:    platform.FileID(db.Path()),
	}
}

// SetConnection makes later requests use conn, whose PeerID is peer. It is safe for concurrent
// use.
func (u *Upstream) Use(line *broker.Line, peer string) {
	line.OnSecondResponse(u.reporter.respondedTwice)
	u.way.Store(&peerConn{line, peer})
}

// Connection returns the connection that was set last. It is safe for concurrent use.
func (u *Upstream) Line() *broker.Line { return u.way.Load().line }

// Close closes the connection. No request may be in flight.
func (u *Upstream) Close() {
	if u.used != nil {
		u.used.line.Close()
	}
}

// Connected reports whether headquarters has ever responded to this site at its current URL. It
// is safe for concurrent use.
func (u *Upstream) Connected(ctx context.Context) bool {
	peer := u.way.Load().peer
	if last := u.connected.Load(); last != nil && *last == peer {
		return true
	}

	has, err := HasConnected(ctx, private.Reader(u.db), peer)
	if err != nil {
		return true // The node reports an unreadable log itself.
	}
	return has
}

// ResponseCount returns how often headquarters has responded to this process. It is safe for
// concurrent use.
func (u *Upstream) Answers() int64 { return u.answers.Load() }

// Tail implements relay.Publisher.
func (u *Upstream) Tail(ctx context.Context) (relay.Tail, error) {
	s, err := readStored(ctx, private.Reader(u.db))
	if err != nil {
		return relay.Tail{}, err
	}

	u.name = cmp.Or(u.name, s.name)
	leave, err := u.askForTail(ctx, s)
	if err != nil {
		return relay.Tail{}, err
	}

	a := u.looked
	if leave {
		// Reporting that the stream does not exist makes the relay call Recreate.
		return relay.Tail{Kept: a.Kept}, nil
	}
	t := relay.Tail{
		Exists:   a.Exists,
		FirstSeq: a.FirstSeq,
		LastSeq:  a.LastSeq,
		Kept:     a.Kept,
	}
	if a.EventID != "" {
		t.FirstSeq, t.Msgs = a.LastSeq, 1
	}
	return t, nil
}

// fetchTail asks headquarters where the site log ends, and stores the response in lastTail. It
// reports whether the node must begin a new site log.
func (u *Upstream) askForTail(ctx context.Context, s stored) (leave bool, err error) {
	q := Question{
		Do:    Look,
		Seq:   s.seq,
		Last:  s.last,
		Probe: !u.responded,
		Copy:  u.isCopy(s),
	}
	if q.Probe {
		tables, err := capturestate.List(ctx, private.Reader(u.db))
		if err != nil {
			return false, err
		}
		u.captures = slices.ContainsFunc(tables, func(t capturestate.Table) bool { return t.Listed })
	}

	if u.looked, err = u.ask(ctx, q, s.position); err != nil {
		return false, err
	}
	leave, err = u.needsNewLog(ctx, s)
	if err != nil {
		u.responded = !q.Probe
		return false, err
	}

	fileID := s.file
	inSync := !leave && u.looked.Exists && u.looked.LastSeq == s.seq
	switch {
	case !inSync:
		// A probe can check the reported backlog only once both ends agree, so it must be repeated.
		u.responded = !q.Probe
	case q.Probe && u.looked.Reported != nil:
		// Headquarters did not store the probe's report, so send it again in an ordinary request.
		return u.askForTail(ctx, s)
	default:
		fileID = u.file // From now on, this file no longer counts as a copy.
	}

	if s.contact.Peer == u.used.peer && s.file == fileID {
		return leave, nil
	}
	s.contact.Peer = u.used.peer
	return leave, u.remember(ctx, u.name, fileID, s.contact)
}

// Get implements relay.Publisher. It can return only the last message that Tail has reported.
func (u *Upstream) Get(_ context.Context, seq uint64) (relay.Message, error) {
	if seq != u.looked.LastSeq || u.looked.EventID == "" {
		return relay.Message{}, relay.ErrNoMessage
	}
	return relay.Message{
		LogID:  u.logID,
		Record: outbox.Record{EventID: u.looked.EventID, Position: u.looked.Position},
	}, nil
}

// Append implements relay.Publisher. It splits the messages into as many requests as their size
// requires.
func (u *Upstream) Append(ctx context.Context, base uint64, msgs []relay.Message) (stored int, err error) {
	for stored < len(msgs) {
		before := u.size.limit()
		a, err := u.take(ctx, base+uint64(stored), msgs[stored:])
		u.size.paced(err == nil)
		stored += a.Stored

		tooLarge := errors.Is(err, broker.ErrTooLarge)
		switch {
		case tooLarge && u.size.limit() < before:
			continue // Try again with the lower limit.
		case tooLarge, a.Error == Refused:
			refused := &msgs[min(stored, len(msgs)-1)]
			return stored, &relay.RefusedError{
				Position: refused.Record.Position,
				Reason:   cmp.Or(a.Reason, fmt.Sprint(err)),
			}
		case err != nil:
			return stored, err
		case a.Error == Conflict:
			return stored, fmt.Errorf("headquarters: %w", relay.ErrConflict)
		}
	}
	return stored, nil
}

// sendBatch sends as many of the leading messages as fit into one request. If not even the
// first message fits, its payload is sent in pieces.
func (u *Upstream) take(ctx context.Context, seq uint64, msgs []relay.Message) (Answer, error) {
	// The compressed size is known only after encoding, so halve the batch until it fits.
	for count := u.size.batch(msgs); ; count /= 2 {
		q, cursor := newImportRequest(seq, msgs[:count])
		data, err := u.encode(ctx, &q, cursor)
		if err != nil {
			return Answer{}, err
		}
		if len(data) <= u.size.limit() {
			return u.send(ctx, &q, data)
		}
		if count > 1 {
			continue
		}

		canSplitPayload := u.pieces && len(q.Items[0].Payload) > 0
		if canSplitPayload {
			return u.takeInPieces(ctx, q, cursor)
		}
		return u.send(ctx, &q, data) // The limit is only an estimate, so this may still arrive.
	}
}

// newImportRequest returns the request that appends msgs after seq, and their highest position.
func newImportRequest(seq uint64, msgs []relay.Message) (req Question, maxPosition int64) {
	req = Question{Do: Take, Seq: seq, Prev: msgs[0].Prev, Items: make([]Event, len(msgs))}
	for i := range msgs {
		record := &msgs[i].Record
		req.Items[i] = Event{
			Position:      record.Position,
			ID:            record.EventID,
			AggregateType: record.AggregateType,
			AggregateID:   record.AggregateID,
			Type:          record.Type,
			SchemaVersion: record.SchemaVersion,
			ContentType:   record.ContentType,
			Headers:       record.RawHeaders,
			CreatedAt:     record.CreatedAt.UnixMicro(),
			Payload:       record.Payload,
		}
		maxPosition = max(maxPosition, record.Position)
	}
	return req, maxPosition
}

// Recreate implements relay.Publisher. It begins a new site log at headquarters.
func (u *Upstream) Recreate(ctx context.Context, firstSeq uint64) error {
	s, err := readStored(ctx, private.Reader(u.db))
	if err != nil {
		return err
	}

	// The new site log starts with the node's oldest event, unless headquarters already has
	// everything up to the cursor.
	q := Question{Do: Begin, Seq: firstSeq, Prev: s.pruned, Copy: u.isCopy(s)}
	if u.looked.Kept {
		q.Prev, q.Last = s.position, s.last
	}
	if q.From, err = u.from(ctx, s, q.Prev); err != nil {
		return err
	}
	if q.From != nil {
		if q.From.Intact, err = u.isIntact(ctx, s); err != nil {
			return err
		}
	}

	// The name is saved before it is used. A crash then leaves at most an empty site log at
	// headquarters, which users do not see.
	name := rand.Text()[:10]
	if err := u.remember(ctx, name, s.file, s.contact); err != nil {
		return fmt.Errorf("store the log's name at headquarters: %w", err)
	}
	u.name = name

	if _, err = u.ask(ctx, q, q.Prev); err != nil {
		return err
	}
	return u.remember(ctx, name, u.file, exchangeState{
		Peer:  u.used.peer,
		Name:  name,
		First: firstSeq,
		After: q.Prev,
	})
}

// roundTrip encodes and sends a request, and returns the response. cursor is the last position
// that headquarters will have once it has handled the request.
func (u *Upstream) ask(ctx context.Context, q Question, cursor int64) (Answer, error) {
	data, err := u.encode(ctx, &q, cursor)
	if err != nil {
		return Answer{}, err
	}
	return u.send(ctx, &q, data)
}

// encode adds the site's identity and report to a request, and encodes it.
func (u *Upstream) encode(ctx context.Context, q *Question, cursor int64) ([]byte, error) {
	q.Name = u.name
	q.LogID = u.logID
	q.Host = u.host
	if err := u.report(ctx, q, cursor); err != nil {
		return nil, err
	}
	return q.Encode()
}

// send sends data, which is the encoding of req. CodeConflict and CodeRefused are left in the
// response for the caller to handle. Any other error code is returned as an error.
func (u *Upstream) send(ctx context.Context, q *Question, data []byte) (a Answer, err error) {
	if way := u.way.Load(); way != u.used {
		u.Close()
		u.used = way
	}

	u.responded = false
	reply, err := u.used.line.Ask(ctx, u.subject, data)
	if err != nil {
		mayBeTooLarge := errors.Is(err, broker.ErrTooLarge) || errors.Is(err, broker.ErrNoResponse)
		if mayBeTooLarge && ctx.Err() == nil {
			u.size.failed(len(data))
		}
		return a, err
	}

	// The errors below must not wrap relay.ErrOutage. After several such errors, the relay would
	// suspect the event and park it.
	if a, err = q.answer(reply); err != nil {
		return a, fmt.Errorf("%w; make sure that no stream and no other program listens on %s", err, u.subject)
	}

	u.pieces = a.By != ""
	u.connected.Store(&u.used.peer)
	u.answers.Add(1)

	wasHandled := a.Error == "" || a.Error == Conflict || a.Error == Refused
	if !wasHandled {
		u.responded = !q.Probe // A probe that was not handled must be repeated.
		return a, fmt.Errorf("headquarters: %s", cmp.Or(a.Reason, a.Error))
	}
	u.responded = true
	return a, nil
}
