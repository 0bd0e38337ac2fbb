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
	fileID  string // It is the platform.FileID of db.

	// These fields are shared with other goroutines.
	configuredConn atomic.Pointer[peerConn]
	connectedPeer  atomic.Pointer[string] // It is the PeerID of the last response in this process.
	responseCount  atomic.Int64
	reportState    reportState

	// The remaining fields belong to the relay's goroutine.

	// activeConn is the connection of the last request. The next request switches to
	// configuredConn.
	activeConn *peerConn
	// probeDone is false if the next VerbTail request must be a probe; see Request.IsProbe.
	probeDone bool
	// logName is the name of the site log. It is "" before the first request.
	logName string
	// lastTail is the response to the last VerbTail request.
	lastTail Response

	supportsPieces bool
	capturesTables bool
	backlog        delivery.SiteBacklog
	sizer          requestSizer
	upload         Upload // Its Offset is that of the next piece to send.
}

// peerConn is a connection to headquarters, with its PeerID.
type peerConn struct {
	conn *broker.Line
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
		fileID:  platform.FileID(db.Path()),
	}
}

// SetConnection makes later requests use conn, whose PeerID is peer. It is safe for concurrent use.
func (u *Upstream) SetConnection(conn *broker.Line, peer string) {
	conn.OnSecondResponse(u.reportState.recordSecondResponse)
	u.configuredConn.Store(&peerConn{conn, peer})
}

// Connection returns the connection that was set last. It is safe for concurrent use.
func (u *Upstream) Connection() *broker.Line { return u.configuredConn.Load().conn }

// Close closes the connection. No request may be in flight.
func (u *Upstream) Close() {
	if u.activeConn != nil {
		u.activeConn.conn.Close()
	}
}

// Connected reports whether headquarters has ever responded to this site at its current URL. It
// is safe for concurrent use.
func (u *Upstream) Connected(ctx context.Context) bool {
	peer := u.configuredConn.Load().peer
	if last := u.connectedPeer.Load(); last != nil && *last == peer {
		return true
	}

	hasConnected, err := HasConnected(ctx, private.Reader(u.db), peer)
	if err != nil {
		return true // Avoid a second warning: the node reports an unreadable log itself.
	}
	return hasConnected
}

// ResponseCount returns how often headquarters has responded to this process. It is safe for
// concurrent use.
func (u *Upstream) ResponseCount() int64 { return u.responseCount.Load() }

// Tail implements relay.Publisher. It asks headquarters where the site log ends, and presents the
// site log to the relay as a stream that retains only its last message.
func (u *Upstream) Tail(ctx context.Context) (relay.Tail, error) {
	saved, err := readSavedCursor(ctx, private.Reader(u.db))
	if err != nil {
		return relay.Tail{}, err
	}

	u.logName = cmp.Or(u.logName, saved.logName)
	needsNewLog, err := u.fetchTail(ctx, saved)
	if err != nil {
		return relay.Tail{}, err
	}

	resp := u.lastTail
	if needsNewLog {
		// Reporting that the stream does not exist makes the relay call Recreate.
		return relay.Tail{Kept: resp.HasLastConfirmed}, nil
	}
	tail := relay.Tail{
		Exists:   resp.Exists,
		FirstSeq: resp.FirstSeq,
		LastSeq:  resp.LastSeq,
		Kept:     resp.HasLastConfirmed,
	}
	if resp.EventID != "" {
		// The stream's only message is the site log's last event.
		tail.FirstSeq = resp.LastSeq
		tail.Msgs = 1
	}
	return tail, nil
}

// fetchTail asks headquarters where the site log ends, and stores the response in lastTail. It
// reports whether the node must begin a new site log.
//
// The first such request after a start or a failure is a probe. Its response names the newest
// unsent event that the node reported earlier. A node that lacks this event was restored.
func (u *Upstream) fetchTail(ctx context.Context, saved savedCursor) (needsNewLog bool, err error) {
	req := Request{
		Verb:          VerbTail,
		Seq:           saved.seq,
		LastConfirmed: saved.lastConfirmed,
		IsProbe:       !u.probeDone,
		IsCopy:        u.isCopy(saved),
	}
	if req.IsProbe {
		tables, err := capturestate.List(ctx, private.Reader(u.db))
		if err != nil {
			return false, err
		}
		isConfigured := func(t capturestate.Table) bool { return t.Listed }
		u.capturesTables = slices.ContainsFunc(tables, isConfigured)
	}

	if u.lastTail, err = u.roundTrip(ctx, req, saved.position); err != nil {
		return false, err
	}
	needsNewLog, err = u.needsNewLog(ctx, saved)
	if err != nil {
		u.keepProbePending(&req)
		return false, err
	}

	fileID := saved.fileID
	inSync := !needsNewLog && u.lastTail.Exists && u.lastTail.LastSeq == saved.seq
	switch {
	case !inSync:
		// A probe detects a restore only once the node and headquarters agree on where the site log
		// ends, so it must be repeated until then.
		u.keepProbePending(&req)
	case req.IsProbe && u.lastTail.ReportedHead != nil:
		// A probe has no backlog ids. With ReportedHead, headquarters asks for them in an ordinary
		// request. probeDone is true by now, so this recurses only once.
		return u.fetchTail(ctx, saved)
	default:
		// The node agrees with headquarters, so its file no longer counts as a copy (see isCopy).
		fileID = u.fileID
	}

	return needsNewLog, u.saveContact(ctx, saved, fileID)
}

// keepProbePending makes the next VerbTail request a probe if req was one.
func (u *Upstream) keepProbePending(req *Request) { u.probeDone = !req.IsProbe }

// saveContact stores which headquarters has responded, and the database's file id, unless both are
// unchanged.
func (u *Upstream) saveContact(ctx context.Context, saved savedCursor, fileID string) error {
	if saved.contact.Peer == u.activeConn.peer && saved.fileID == fileID {
		return nil
	}
	saved.contact.Peer = u.activeConn.peer
	return u.saveState(ctx, u.logName, fileID, saved.contact)
}

// Get implements relay.Publisher. It can return only the last message that Tail has reported.
func (u *Upstream) Get(_ context.Context, seq uint64) (relay.Message, error) {
	if seq != u.lastTail.LastSeq || u.lastTail.EventID == "" {
		return relay.Message{}, relay.ErrNoMessage
	}
	return relay.Message{
		LogID:  u.logID,
		Record: outbox.Record{EventID: u.lastTail.EventID, Position: u.lastTail.Position},
	}, nil
}

// Append implements relay.Publisher. It uploads the messages to headquarters, where the site log
// must end at the sequence number base. It uses as many requests as their size requires.
func (u *Upstream) Append(ctx context.Context, base uint64, msgs []relay.Message) (stored int, err error) {
	for stored < len(msgs) {
		limitBefore := u.sizer.limit()
		resp, err := u.sendBatch(ctx, base+uint64(stored), msgs[stored:])
		u.sizer.recordBatchResult(err == nil)
		stored += resp.Stored

		tooLarge := errors.Is(err, broker.ErrTooLarge)
		switch {
		case tooLarge && u.sizer.limit() < limitBefore:
			continue // Try again with the lower limit.
		case tooLarge, resp.Error == CodeRefused:
			refused := &msgs[min(stored, len(msgs)-1)]
			return stored, &relay.RefusedError{
				Position: refused.Record.Position,
				Reason:   cmp.Or(resp.Reason, fmt.Sprint(err)),
			}
		case err != nil:
			return stored, err
		case resp.Error == CodeConflict:
			return stored, fmt.Errorf("headquarters: %w", relay.ErrConflict)
		}
	}
	return stored, nil
}

// sendBatch sends as many of the leading messages as fit into one request. If not even the
// first message fits, its payload is sent in pieces.
func (u *Upstream) sendBatch(ctx context.Context, seq uint64, msgs []relay.Message) (Response, error) {
	// The compressed size is known only after encoding, so halve the batch until it fits.
	for count := u.sizer.batchLen(msgs); ; count /= 2 {
		req, maxPosition := newImportRequest(seq, msgs[:count])
		data, err := u.encode(ctx, &req, maxPosition)
		if err != nil {
			return Response{}, err
		}
		if len(data) <= u.sizer.limit() {
			return u.send(ctx, &req, data)
		}
		if count > 1 {
			continue
		}

		canSplitPayload := u.supportsPieces && len(req.Events[0].Payload) > 0
		if canSplitPayload {
			return u.sendInPieces(ctx, req, maxPosition)
		}
		return u.send(ctx, &req, data) // The limit is only an estimate, so this may still arrive.
	}
}

// newImportRequest returns the request that appends msgs after seq, and their highest position.
func newImportRequest(seq uint64, msgs []relay.Message) (req Request, maxPosition int64) {
	req = Request{Verb: VerbImport, Seq: seq, PrevPosition: msgs[0].Prev, Events: make([]Event, len(msgs))}
	for i := range msgs {
		record := &msgs[i].Record
		req.Events[i] = Event{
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
	saved, err := readSavedCursor(ctx, private.Reader(u.db))
	if err != nil {
		return err
	}

	// The new site log starts with the node's oldest event, unless headquarters already has
	// everything up to the cursor.
	req := Request{Verb: VerbBegin, Seq: firstSeq, PrevPosition: saved.prunedThrough, IsCopy: u.isCopy(saved)}
	if u.lastTail.HasLastConfirmed {
		req.PrevPosition, req.LastConfirmed = saved.position, saved.lastConfirmed
	}
	if req.PreviousLog, err = u.describePreviousLog(ctx, saved, req.PrevPosition); err != nil {
		return err
	}
	if req.PreviousLog != nil {
		if req.PreviousLog.Intact, err = u.isIntact(ctx, saved); err != nil {
			return err
		}
	}

	// The name is saved before it is used. A crash then leaves at most an empty site log at
	// headquarters, which users do not see.
	name := rand.Text()[:10]
	if err := u.saveState(ctx, name, saved.fileID, saved.contact); err != nil {
		return fmt.Errorf("store the log's name at headquarters: %w", err)
	}
	u.logName = name

	if _, err = u.roundTrip(ctx, req, req.PrevPosition); err != nil {
		return err
	}
	return u.saveState(ctx, name, u.fileID, contactState{
		Peer:          u.activeConn.peer,
		LogName:       name,
		FirstSeq:      firstSeq,
		StartPosition: req.PrevPosition,
	})
}

// roundTrip encodes and sends a request, and returns the response. cursor is the last position
// that headquarters will have once it has handled the request.
func (u *Upstream) roundTrip(ctx context.Context, req Request, cursor int64) (Response, error) {
	data, err := u.encode(ctx, &req, cursor)
	if err != nil {
		return Response{}, err
	}
	return u.send(ctx, &req, data)
}

// encode adds the site's identity and report to a request, and encodes it.
func (u *Upstream) encode(ctx context.Context, req *Request, cursor int64) ([]byte, error) {
	req.LogName = u.logName
	req.LogID = u.logID
	req.Host = u.host
	if err := u.addReport(ctx, req, cursor); err != nil {
		return nil, err
	}
	return req.Encode()
}

// send sends data, which is the encoding of req. CodeConflict and CodeRefused are left in the
// response for the caller to handle. Any other error code is returned as an error.
func (u *Upstream) send(ctx context.Context, req *Request, data []byte) (resp Response, err error) {
	if configured := u.configuredConn.Load(); configured != u.activeConn {
		u.Close()
		u.activeConn = configured
	}

	// If no response arrives, the relay's next request must be a probe, as it is after a start.
	u.probeDone = false
	reply, err := u.activeConn.conn.Ask(ctx, u.subject, data)
	if err != nil {
		mayBeTooLarge := errors.Is(err, broker.ErrTooLarge) || errors.Is(err, broker.ErrNoResponse)
		if mayBeTooLarge && ctx.Err() == nil {
			u.sizer.recordLostRequest(len(data))
		}
		return resp, err
	}

	// A response has arrived, so the errors below must not wrap relay.ErrOutage. The poison
	// detector takes that error for a timeout, and may park an event that keeps timing out.
	if resp, err = req.decodeResponse(reply); err != nil {
		return resp, fmt.Errorf("%w; make sure that no stream and no other program listens on %s", err, u.subject)
	}

	u.supportsPieces = resp.Responder != "" // Versions without uploads in pieces send no name.
	u.connectedPeer.Store(&u.activeConn.peer)
	u.responseCount.Add(1)

	wasHandled := resp.Error == "" || resp.Error == CodeConflict || resp.Error == CodeRefused
	if !wasHandled {
		u.probeDone = !req.IsProbe // A rejected probe must be repeated.
		return resp, fmt.Errorf("headquarters: %s", cmp.Or(resp.Reason, resp.Error))
	}
	u.probeDone = true
	return resp, nil
}
