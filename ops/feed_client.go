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

// feedClient is the state of one request for events.
type client struct {
	feed   *feed
	query  query
	reader *outbox.Reader

	page   bytes.Buffer // It holds the encoded events that are sent next.
	events int
	sent   int   // It includes the current page.
	more   bool  // The log may have more events after the current page.
	lastID int64 // It is the highest position that was sent as an event's id.
}

const (
	// minReadInterval is the shortest time between two reads for a client that has caught up.
	// Under load, each read then finds many events.
	breath = 10 * time.Millisecond

	// pollInterval is how often a client that has caught up reads the log without a wake-up.
	look = time.Second

	// chunkBytes is how many bytes a client must receive within one write timeout.
	piece = 32 << 10

	// shutdownWriteTimeout is how long a client may take to receive the end of its response when
	// the server stops.
	parting = time.Second
)

// readPage waits for the feed's read slot, and then reads and encodes the next page.
func (c *client) next(ctx context.Context) error {
	select {
	case c.feed.turn <- struct{}{}:
		// The slot stays taken afterwards for as long as the read took. That leaves the CPU to other
		// work, and lets SQLite reset the write-ahead log, which it cannot do during a read.
		began := time.Now()
		defer func() { time.AfterFunc(time.Since(began), func() { <-c.feed.turn }) }()
	case <-ctx.Done():
		return ctx.Err()
	}

	found, more, err := c.reader.Next(ctx)
	if err != nil {
		return err
	}

	// Only durable events are sent. After a power cut, another event could otherwise get a position
	// that the client has already passed.
	if err := c.feed.db.Durable(c.reader.Position()); err != nil {
		return err
	}

	found = slices.DeleteFunc(found, func(r outbox.Record) bool { return r.RawHeaders == damage.Changed })
	if limit := c.query.limit; limit > 0 {
		found = found[:min(len(found), limit-c.sent)]
	}

	c.more = more
	c.events = len(found)
	c.sent += c.events
	return c.encode(found)
}

// encodePage replaces the content of c.page with events, as NDJSON or as server-sent events.
func (c *client) encode(events []outbox.Record) error {
	c.page.Reset()
	enc := json.NewEncoder(&c.page)
	enc.SetEscapeHTML(false)

	for i := range events {
		if c.query.sse {
			// A mirror can return a late event with a lower position. That event gets no id, because
			// the client resumes after the last id that it has received.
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

// hasReachedLimit reports whether as many events have been read as the client asked for.
func (c *client) done() bool { return c.query.limit > 0 && c.sent == c.query.limit }

// stream sends the page that was already read, and then further pages. It returns nil if the response
// may end normally: either it is complete, or ctx has ended between two pages of a client that
// follows the log.
func (c *client) stream(ctx context.Context, w http.ResponseWriter) error {
	out := &deadlineWriter{
		ctx:      ctx,
		control:  http.NewResponseController(w),
		w:        w,
		patience: c.feed.patience,
	}
	clearDeadline := out.leave()
	defer clearDeadline()

	wake, unsubscribe := c.feed.db.Subscribe()
	defer unsubscribe()

	if c.query.sse {
		fmt.Fprint(w, "retry: 1000\n\n")
	}

	var flushedAt time.Time
	for {
		isKeepAliveDue := time.Since(flushedAt) >= c.feed.beat
		if c.events > 0 || isKeepAliveDue {
			if c.events == 0 && c.query.sse {
				// The keep-alive carries the reader's position. If the client reconnects, the events
				// that its filter has skipped need not be scanned again.
				fmt.Fprintf(&c.page, "id: %d\n\n", c.reader.Position())
			}
			if err := out.send(c.page.Bytes()); err != nil {
				return err
			}
			flushedAt = time.Now()
		}

		if c.done() {
			return nil
		}
		if !c.more {
			if !c.query.follow {
				return nil
			}
			c.page = bytes.Buffer{} // Free the buffer, because the client may be idle for long.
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

// deadlineWriter writes a response in chunks, each with its own timeout.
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
		// This check must come second, because the call above may have replaced the short deadline
		// of a shutdown.
		if err := p.ctx.Err(); err != nil {
			return err
		}
		if _, err := p.w.Write(b); err != nil {
			return err
		}
	}
	return p.control.Flush()
}

// shortenDeadlineOnCancel sets a short write deadline as soon as the context ends, so that a slow
// client cannot delay a shutdown. Call the returned function at the end of the response.
func (p *deadlineWriter) leave() func() {
	attached := context.AfterFunc(p.ctx, func() {
		_ = p.control.SetWriteDeadline(time.Now().Add(parting))
	})

	return func() {
		// Clear the deadline unless the context has ended, in which case the connection is closing.
		if attached() {
			_ = p.control.SetWriteDeadline(time.Time{})
		}
	}
}

// sleepOrWake returns after the duration d, or earlier if wake receives or ctx ends.
func wait(ctx context.Context, d time.Duration, wake <-chan struct{}) {
	timer := time.NewTimer(d)
	defer timer.Stop()

	select {
	case <-ctx.Done():
	case <-wake:
	case <-timer.C:
	}
}
