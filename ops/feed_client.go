package ops

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"

	"outlog/internal/base/damage"
	"outlog/internal/deliver/document"
	"outlog/outbox"
)

// client is one answer under way.
type client struct {
	feed   *feed
	query  query
	reader *outbox.Reader
	page   bytes.Buffer // what is to be sent next
	events int          // in it
	sent   int          // with these
	more   bool         // the log has more events after it
	lastID int64        // highest position sent as an id
}

const (
	// breath is the minimum time between two reads for a client that has caught up, so
	// that under load each read finds many events.
	breath = 10 * time.Millisecond
	// look is how often such a client polls without being woken.
	look = time.Second
	// piece is how many bytes a client must read within one time-out.
	piece = 32 << 10
	// parting is how long a client may take to receive the end of its answer
	// when the server stops.
	parting = time.Second
)

// next reads and encodes the next page when it is the client's turn. Afterwards all clients
// pause for as long as that took: the write-ahead log can only be reset while no client
// reads, and other work has priority for the CPU.
func (c *client) next(ctx context.Context) error {
	select {
	case c.feed.turn <- struct{}{}:
		began := time.Now()
		defer func() { time.AfterFunc(time.Since(began), func() { <-c.feed.turn }) }()
	case <-ctx.Done():
		return ctx.Err()
	}
	found, more, err := c.reader.Next(ctx)
	if err != nil {
		return err
	}
	// A client resumes after a position that it has seen, so a power cut must not give that to another event.
	if err := c.feed.db.Durable(c.reader.Position()); err != nil {
		return err
	}
	found = slices.DeleteFunc(found, func(r outbox.Record) bool { return r.RawHeaders == damage.Changed })
	if limit := c.query.limit; limit > 0 {
		found = found[:min(len(found), limit-c.sent)]
	}
	c.more, c.events = more, len(found)
	c.sent += c.events
	return c.encode(found)
}

func (c *client) encode(events []outbox.Record) error {
	c.page.Reset()
	enc := json.NewEncoder(&c.page)
	enc.SetEscapeHTML(false)
	for i := range events {
		if c.query.sse {
			// A mirror receives some events late, below others. The client comes back
			// with the last id, which must not fall.
			if events[i].Position > c.lastID {
				c.lastID = events[i].Position
				fmt.Fprintf(&c.page, "id: %d\n", c.lastID)
			}
			c.page.WriteString("data: ")
		}
		if err := enc.Encode(document.NewEvent(&events[i], c.query.payload)); err != nil {
			return err
		}
		if c.query.sse {
			c.page.WriteByte('\n')
		}
	}
	return nil
}

// done reports whether the client has got as many events as it asked for.
func (c *client) done() bool { return c.query.limit > 0 && c.sent == c.query.limit }

// stream sends pages, starting with the one already read, until there are no more,
// or for ever. It returns nil when the answer may end where it is: it is complete,
// or the server stops after the client has caught up.
func (c *client) stream(ctx context.Context, w http.ResponseWriter) error {
	out := &deadlineWriter{ctx: ctx, control: http.NewResponseController(w), w: w, patience: c.feed.patience}
	defer out.leave()()
	wake, unsubscribe := c.feed.db.Subscribe()
	defer unsubscribe()
	if c.query.sse {
		fmt.Fprint(w, "retry: 1000\n\n")
	}
	for flushed := (time.Time{}); ; {
		if c.events > 0 || time.Since(flushed) >= c.feed.beat {
			if c.events == 0 && c.query.sse {
				// How far the log was searched: a client that comes back need not
				// begin at its last event.
				fmt.Fprintf(&c.page, "id: %d\n\n", c.reader.Position())
			}
			if err := out.send(c.page.Bytes()); err != nil {
				return err
			}
			flushed = time.Now()
		}
		if c.done() || (!c.more && !c.query.follow) {
			return nil
		}
		if !c.more {
			c.page = bytes.Buffer{} // it may wait a long time
			wait(ctx, breath, nil)
			wait(ctx, min(look, c.feed.beat), wake)
		}
		err := c.next(ctx)
		if ctx.Err() != nil && c.query.follow {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// deadlineWriter writes to a client with a time-out for each piece.
type deadlineWriter struct {
	ctx      context.Context
	control  *http.ResponseController
	w        http.ResponseWriter
	patience time.Duration
}

func (p *deadlineWriter) send(page []byte) error {
	for b := range slices.Chunk(page, piece) {
		if err := p.control.SetWriteDeadline(time.Now().Add(p.patience)); err != nil {
			return err
		}
		if err := p.ctx.Err(); err != nil { // in this order: a stop sets a deadline, too
			return err
		}
		if _, err := p.w.Write(b); err != nil {
			return err
		}
	}
	return p.control.Flush()
}

// leave keeps a stop from waiting for the client. It returns a function that clears
// the deadlines.
func (p *deadlineWriter) leave() func() {
	attached := context.AfterFunc(p.ctx, func() { _ = p.control.SetWriteDeadline(time.Now().Add(parting)) })
	return func() {
		if attached() { // else the connection ends
			_ = p.control.SetWriteDeadline(time.Time{})
		}
	}
}

// wait lasts until d is over, wake receives, or ctx ends.
func wait(ctx context.Context, d time.Duration, wake <-chan struct{}) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-wake:
	case <-timer.C:
	}
}
