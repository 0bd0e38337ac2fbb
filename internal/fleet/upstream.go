package fleet

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"

	"outlog/broker"
	"outlog/outbox"
	"outlog/relay"
	"outlog/store"
)

// Upstream is headquarters as a node's relay sees it: a stream that holds only its last
// message. Recreate begins a new one there and deletes nothing.
type Upstream struct {
	db      *store.DB
	line    *broker.Line
	subject string
	logID   string
	host    string

	reporter reporter

	name   string // of the log at headquarters, "" before the first request
	looked Answer // the response to the last Look
	pieces bool   // headquarters accepts a payload in pieces
	size   size
	upload Upload // the last one, with the offset of its next piece
}

var _ relay.Publisher = (*Upstream)(nil)

// Subject begins the subject that a site publishes to; its name follows.
const Subject = "up"

// NewUpstream returns headquarters for the log of db, as this site. It does no I/O.
func NewUpstream(db *store.DB, logID, site string, line *broker.Line) *Upstream {
	host, _ := os.Hostname()
	u := &Upstream{db: db, line: line, subject: Subject + "." + site, logID: logID, host: cmp.Or(host, "?") + ":" + db.Path()}
	line.OnSecondResponse(u.reporter.respondedTwice)
	return u
}

// stored is the relay's cursor as the database has it.
type stored struct {
	name             string
	position, pruned int64
	seq              uint64
	last             Last
}

func (u *Upstream) stored(ctx context.Context) (s stored, err error) {
	err = u.db.Reader().QueryRowContext(ctx, `SELECT r.mark, r.position, m.pruned_through, r.stream_seq, r.event_id,
			coalesce((SELECT created_at FROM outbox WHERE event_id = r.event_id), 0)
		FROM outlog_relay r, outlog_meta m WHERE r.name = 'upstream'`).Scan(&s.name, &s.position, &s.pruned, &s.seq, &s.last.ID, &s.last.CreatedAt)
	return s, err
}

// Tail is relay.Publisher.
func (u *Upstream) Tail(ctx context.Context) (relay.Tail, error) {
	s, err := u.stored(ctx)
	if err != nil {
		return relay.Tail{}, err
	}
	u.name = cmp.Or(u.name, s.name)
	a, err := u.ask(ctx, Question{Do: Look, Seq: s.seq, Last: s.last}, s.position)
	if err != nil {
		return relay.Tail{}, err
	}
	u.looked = a
	t := relay.Tail{Exists: a.Exists, FirstSeq: a.FirstSeq, LastSeq: a.LastSeq, Kept: a.Kept}
	if a.EventID != "" {
		t.FirstSeq, t.Msgs = a.LastSeq, 1
	}
	return t, nil
}

// Get is relay.Publisher. It returns the message that the last Tail ended with.
func (u *Upstream) Get(_ context.Context, seq uint64) (relay.Message, error) {
	if seq != u.looked.LastSeq || u.looked.EventID == "" {
		return relay.Message{}, relay.ErrNoMessage
	}
	return relay.Message{LogID: u.logID, Record: outbox.Record{EventID: u.looked.EventID, Position: u.looked.Position}}, nil
}

// Append is relay.Publisher. It sends as many requests as the size of the messages requires.
func (u *Upstream) Append(ctx context.Context, base uint64, msgs []relay.Message) (stored int, err error) {
	for stored < len(msgs) {
		before := u.size.limit()
		a, err := u.take(ctx, base+uint64(stored), msgs[stored:])
		u.size.paced(err == nil)
		stored += a.Stored
		switch tooLarge := errors.Is(err, broker.ErrTooLarge); {
		case tooLarge && u.size.limit() < before:
			continue // with smaller requests
		case tooLarge, a.Error == Refused:
			return stored, &relay.RefusedError{Position: msgs[min(stored, len(msgs)-1)].Record.Position, Reason: cmp.Or(a.Reason, fmt.Sprint(err))}
		case err != nil:
			return stored, err
		case a.Error == Conflict:
			return stored, fmt.Errorf("headquarters: %w", relay.ErrConflict)
		}
	}
	return stored, nil
}

// take sends the leading messages that fit into one request. If not even the first fits, it
// sends that one's payload in pieces.
func (u *Upstream) take(ctx context.Context, seq uint64, msgs []relay.Message) (Answer, error) {
	for n := u.size.batch(msgs); ; n /= 2 {
		q, cursor := Question{Do: Take, Seq: seq, Prev: msgs[0].Prev, Items: make([]Event, n)}, int64(0)
		for i := range q.Items {
			r := &msgs[i].Record
			q.Items[i] = Event{Position: r.Position, ID: r.EventID, AggregateType: r.AggregateType, AggregateID: r.AggregateID, Type: r.Type,
				SchemaVersion: r.SchemaVersion, ContentType: r.ContentType, Headers: r.RawHeaders, CreatedAt: r.CreatedAt.UnixMicro(), Payload: r.Payload}
			cursor = max(cursor, r.Position)
		}
		data, err := u.encode(ctx, &q, cursor)
		switch fits := len(data) <= u.size.limit(); {
		case err != nil:
			return Answer{}, err
		case fits, n == 1 && (!u.pieces || len(q.Items[0].Payload) == 0):
			return u.send(ctx, &q, data)
		case n == 1:
			return u.takeInPieces(ctx, q, cursor)
		}
	}
}

// Recreate is relay.Publisher. The name is stored first, so a crash leaves at most an empty
// log at headquarters, which users do not see.
func (u *Upstream) Recreate(ctx context.Context, firstSeq uint64) error {
	s, err := u.stored(ctx)
	if err != nil {
		return err
	}
	q := Question{Do: Begin, Seq: firstSeq, Prev: s.pruned}
	if u.looked.Kept {
		q.Prev, q.Last = s.position, s.last
	}
	name := rand.Text()[:10]
	err = u.db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE outlog_relay SET mark = ? WHERE name = 'upstream'`, name)
		return err
	})
	if err != nil {
		return fmt.Errorf("store the log's name at headquarters: %w", err)
	}
	u.name = name
	_, err = u.ask(ctx, q, q.Prev)
	return err
}

// ask sends a request and returns the response. cursor is the last position that headquarters
// has after it.
func (u *Upstream) ask(ctx context.Context, q Question, cursor int64) (Answer, error) {
	data, err := u.encode(ctx, &q, cursor)
	if err != nil {
		return Answer{}, err
	}
	return u.send(ctx, &q, data)
}

// encode completes a request with the site's identity and report.
func (u *Upstream) encode(ctx context.Context, q *Question, cursor int64) ([]byte, error) {
	q.Name, q.LogID, q.Host = u.name, u.logID, u.host
	if err := u.report(ctx, q, cursor); err != nil {
		return nil, err
	}
	return q.Encode()
}

// send sends data, which is q encoded.
func (u *Upstream) send(ctx context.Context, q *Question, data []byte) (a Answer, err error) {
	reply, err := u.line.Ask(ctx, u.subject, data)
	if err != nil {
		if ctx.Err() == nil && (errors.Is(err, broker.ErrTooLarge) || errors.Is(err, broker.ErrNoResponse)) {
			u.size.failed(len(data))
		}
		return a, err
	}
	// These errors are not relay.ErrOutage: after several of those the relay suspects the
	// event, and parks it.
	if a, err = q.answer(reply); err != nil {
		return a, fmt.Errorf("%w; make sure that no stream and no other program listens on %s", err, u.subject)
	}
	u.pieces = a.By != ""
	if a.Error != "" && a.Error != Conflict && a.Error != Refused {
		return a, fmt.Errorf("headquarters: %s", cmp.Or(a.Reason, a.Error))
	}
	return a, nil
}
