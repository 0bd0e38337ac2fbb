package mirror

import (
	"context"
	"encoding/json"
	"fmt"

	"outlog/internal/base/private"
	"outlog/outbox"
	"outlog/store"
)

// The mirror has these rows in outlog_relay. Their column mark holds a cursor and a beginning as JSON.
const (
	cursorRow    = "mirror"
	beginningRow = "beginning"
)

// cursor is the last event that the mirror has read from the stream, and what it knows there.
type cursor struct {
	outbox.Place

	// Position is that event's position, or 0 if it is unknown.
	Position int64 `json:"position"`

	// Foreign counts the messages of other programs that directly follow the event.
	Foreign uint64 `json:"foreign,omitempty"`

	// IsRepeating is true while the stream may repeat events, as it does after a rebuild or a
	// truncation. That ends with an event beyond all that the mirror has had.
	IsRepeating bool `json:"repeating,omitempty"`

	// IsVoid is true if the messages before the cursor have changed, and must be read again.
	IsVoid bool `json:"void,omitempty"`

	// ReportedGaps has each GapError.Before that was reported at this cursor.
	ReportedGaps []int64 `json:"gaps,omitempty"`
}

// resumeAfter returns the place to pass to Source.Fetch.
func (c *cursor) resumeAfter() outbox.Place {
	if c.IsVoid {
		return outbox.Place{}
	}
	return c.Place
}

// nextSeq returns the sequence of the first unread message.
func (c *cursor) nextSeq() uint64 { return c.Seq + c.Foreign + 1 }

// jumpsTo reports whether messages are missing before msg. A mirror that has read nothing may begin
// at any sequence.
func (c *cursor) jumpsTo(msg *Message) bool { return c.Seq > 0 && msg.Seq > c.nextSeq() }

// rebuildSeqGap is how far a relay of any release skips ahead when it rebuilds a stream.
const rebuildSeqGap = 10_000

// missesNewEventsBefore reports whether the jump to msg is too short for a rebuild, so that msg is new too.
func (c *cursor) missesNewEventsBefore(msg *Message) bool {
	return c.jumpsTo(msg) && !c.IsRepeating && msg.Prev > 0 && msg.Seq < c.Seq+rebuildSeqGap
}

// mayRepeat reports whether the stream may have had the event of msg before.
func (c *cursor) mayRepeat(msg *Message) bool {
	hasOtherPredecessor := c.Position > 0 && msg.Prev != c.Position
	return c.IsRepeating || c.IsVoid || msg.Seq != c.nextSeq() || hasOtherPredecessor
}

// loadCursor reads the stored cursor. hasBegun is false for a mirror that has none yet.
func (m *Mirror) loadCursor(ctx context.Context) (c cursor, hasBegun bool, err error) {
	place, hasBegun, err := m.log.Place(ctx)
	if err != nil {
		return c, false, err
	}
	if _, err := m.loadJSON(ctx, cursorRow, &c); err != nil {
		return c, false, err
	}

	// An earlier release moves only the place, and may have stopped in a repetition.
	if c.Place != place {
		c = cursor{Place: place, IsRepeating: true}
	}
	return c, hasBegun, nil
}

func (m *Mirror) saveCursor(ctx context.Context, tx *store.Tx, c cursor) error {
	if err := m.log.Pass(ctx, tx, c.Place); err != nil {
		return err
	}
	return saveJSON(ctx, tx, cursorRow, c)
}

func (m *Mirror) loadJSON(ctx context.Context, row string, value any) (found bool, err error) {
	const query = `SELECT mark FROM outlog_relay WHERE name = ? AND mark LIKE '{%'`

	var text []byte
	found, err = store.Found(private.Reader(m.db).QueryRowContext(ctx, query, row), &text)
	if err != nil {
		return false, err
	}
	if !found {
		return false, nil
	}

	if err := json.Unmarshal(text, value); err != nil {
		return false, fmt.Errorf("read the row %q of outlog_relay: %w", row, err)
	}
	return true, nil
}

func saveJSON(ctx context.Context, tx *store.Tx, row string, value any) error {
	const query = `INSERT INTO outlog_relay (name, mark) VALUES (?1, ?2) ON CONFLICT (name) DO UPDATE SET mark = ?2`

	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	_, err = tx.ExecContext(ctx, query, row, string(text))
	return err
}
