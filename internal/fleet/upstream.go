package fleet

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"

	"outlog/broker"
	"outlog/internal/parked"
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

	name string // of the log at headquarters, "" before the first question
	last Answer // to the last look
	size int    // of the next question's events in bytes, unless one event has more
}

var _ relay.Publisher = (*Upstream)(nil)

// Subject begins the subject that a site publishes to; its name follows.
const Subject = "up"

// NewUpstream returns headquarters for the log of db, as this site. It does no I/O.
func NewUpstream(db *store.DB, logID, site string, line *broker.Line) *Upstream {
	host, _ := os.Hostname()
	return &Upstream{db: db, line: line, subject: Subject + "." + site, logID: logID, host: cmp.Or(host, "?") + ":" + db.Path()}
}

// Tail is relay.Publisher.
func (u *Upstream) Tail(ctx context.Context) (relay.Tail, error) {
	q := u.db.Reader()
	if u.name == "" {
		if err := q.QueryRowContext(ctx, `SELECT mark FROM outlog_relay WHERE name = 'upstream'`).Scan(&u.name); err != nil {
			return relay.Tail{}, err
		}
	}
	var cursor int64
	if err := q.QueryRowContext(ctx, `SELECT position FROM outlog_relay WHERE name = 'upstream'`).Scan(&cursor); err != nil {
		return relay.Tail{}, err
	}
	a, err := u.ask(ctx, Question{Do: "look"}, cursor)
	if err != nil {
		return relay.Tail{}, err
	}
	u.last = a
	t := relay.Tail{Exists: a.Exists, FirstSeq: a.FirstSeq, LastSeq: a.LastSeq}
	if a.EventID != "" {
		t.FirstSeq, t.Msgs = a.LastSeq, 1
	}
	return t, nil
}

// Get is relay.Publisher. It returns the message that the last Tail ended with.
func (u *Upstream) Get(_ context.Context, seq uint64) (relay.Message, error) {
	if seq != u.last.LastSeq || u.last.EventID == "" {
		return relay.Message{}, relay.ErrNoMessage
	}
	return relay.Message{LogID: u.logID, Record: outbox.Record{EventID: u.last.EventID, Position: u.last.Position}}, nil
}

// Append is relay.Publisher. It asks as often as the size of the messages takes. After a
// failure the next question has one event, and the following ones more and more: a slow line
// carries them, and a headquarters without room costs little.
func (u *Upstream) Append(ctx context.Context, base uint64, msgs []relay.Message) (stored int, err error) {
	for stored < len(msgs) {
		q := Question{Do: "take", Seq: base + uint64(stored), Prev: msgs[stored].Prev}
		cursor := int64(0)
		for size := 0; stored+len(q.Items) < len(msgs) && size < max(u.size, 1); {
			r := &msgs[stored+len(q.Items)].Record
			q.Items = append(q.Items, Event{Position: r.Position, ID: r.EventID, AggregateType: r.AggregateType, AggregateID: r.AggregateID, Type: r.Type,
				SchemaVersion: r.SchemaVersion, ContentType: r.ContentType, Headers: r.RawHeaders, CreatedAt: r.CreatedAt.UnixMicro(), Payload: r.Payload})
			size += len(r.Payload) + len(r.RawHeaders)
			cursor = max(cursor, r.Position)
		}
		a, err := u.ask(ctx, q, cursor)
		if u.size = min(64*max(u.size, 1), batchBytes); err != nil {
			u.size = 0
		}
		stored += a.Stored
		switch {
		case errors.Is(err, broker.ErrTooLarge) && len(q.Items) > 1:
			continue // with one event
		case errors.Is(err, broker.ErrTooLarge), a.Error == Refused:
			return stored, &relay.RefusedError{Position: msgs[min(stored, len(msgs)-1)].Record.Position, Reason: cmp.Or(a.Reason, fmt.Sprint(err))}
		case err != nil:
			return stored, err
		case a.Error == Conflict:
			return stored, fmt.Errorf("headquarters: %w", relay.ErrConflict)
		}
	}
	return stored, nil
}

// Recreate is relay.Publisher. The name is stored first: what a crash leaves unused there
// is not a log that users see.
func (u *Upstream) Recreate(ctx context.Context, firstSeq uint64) error {
	name := rand.Text()[:10]
	err := u.db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE outlog_relay SET mark = ? WHERE name = 'upstream'`, name)
		return err
	})
	if err != nil {
		return fmt.Errorf("note the log's name at headquarters: %w", err)
	}
	u.name = name
	_, err = u.ask(ctx, Question{Do: "begin", Seq: firstSeq}, 0)
	return err
}

// ask sends a question and returns the answer. cursor is the last position that is there
// after it.
func (u *Upstream) ask(ctx context.Context, q Question, cursor int64) (a Answer, err error) {
	q.Name, q.LogID, q.Host = u.name, u.logID, u.host
	var oldest, refused int64
	err = u.db.Reader().QueryRowContext(ctx, `SELECT coalesce((SELECT max(position) FROM outbox), 0),
		coalesce((SELECT created_at FROM outbox WHERE position > ?1 ORDER BY position LIMIT 1), 0),
		coalesce((SELECT created_at FROM outbox WHERE position = (SELECT min(position) FROM outlog_parked WHERE consumer = ?2 AND attempts > 0)), 0),
		(SELECT count(*) FROM outlog_parked WHERE consumer = ?2 AND state <> 'delayed')`, cursor, parked.Upstream).Scan(&q.Head, &oldest, &refused, &q.Held)
	if err != nil {
		return a, err
	}
	if refused == 0 {
		q.Held = 0 // they wait for a delayed event
	}
	if oldest = cmp.Or(refused, oldest); oldest != 0 {
		q.Waits = max(1, (u.db.Now().UnixMicro()-oldest)/1000)
	}
	data, err := q.Encode()
	if err != nil {
		return a, err
	}
	reply, err := u.line.Ask(ctx, u.subject, data)
	if err != nil {
		return a, err
	}
	// These errors are not relay.ErrOutage: after several of those the relay suspects the
	// event, and parks it.
	if a, err = q.answer(reply); err != nil {
		return a, fmt.Errorf("%w; see that no stream and no other program listens on %s", err, u.subject)
	}
	if a.Error != "" && a.Error != Conflict && a.Error != Refused {
		return a, fmt.Errorf("headquarters: %s", cmp.Or(a.Reason, a.Error))
	}
	return a, nil
}
