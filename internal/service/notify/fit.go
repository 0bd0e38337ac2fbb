package notify

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"slices"
	"strings"
	"time"

	"outlog/node"
)

// smallerSizes are the sizes in bytes at which a refused document is sent again. They are just below the
// limits of ntfy and Telegram, of Discord, and of Pushover.
var smallerSizes = []int{4000, 2000, 1000}

// leftOut ends a text that was shortened.
const leftOut = "Shortened; `outlog status` shows everything."

// post adds the time and the origin to a message, and sends it. After a refusal that may concern its size,
// it sends shorter forms. It returns the size in bytes of the last form, or 0 if it shortened nothing.
func (to *Recipient) post(ctx context.Context, m message) (shortenedTo int, err error) {
	m.At = time.Now().UTC()
	m.Host, _ = os.Hostname() // the message is useful without it
	d := m.document()
	err = to.Send(ctx, d)
	for _, size := range smallerSizes {
		if !errors.Is(err, errMaybeTooLarge) {
			break
		}
		if len(d.JSON) <= size {
			continue
		}
		d = m.within(size)
		d.Unconditional = true // notify_when has accepted the whole message
		shortenedTo = len(d.JSON)
		err = to.Send(ctx, d)
	}
	return shortenedTo, err
}

// document returns the message as it is sent, with its origin in the last line.
func (m message) document() Document {
	m.Text += "\n" + strings.Trim(m.Host+", "+m.Log, ", ")
	if m.Health == nil {
		m.Health = []node.Reason{}
	}
	body, _ := json.Marshal(m) // a message always encodes
	return Document{JSON: body, Text: m.Text, Unconditional: m.Test}
}

// within returns a document of at most size bytes, unless its host and log alone need more.
func (m message) within(size int) Document {
	for room := size; ; room = room * 9 / 10 {
		d := m.shortened(room).document()
		if len(d.JSON) <= size || room == 0 {
			return d
		}
	}
}

// shortened returns the message with the same keys, room bytes of text, and a reason for each 1,000 of them.
// The text gets the most, because people read it. Both begin with what matters most.
func (m message) shortened(room int) message {
	if len(m.Text) > room {
		m.Text = clip(m.Text, room) + "\n" + leftOut
	}
	m.Summary = clip(m.Summary, room/4)
	m.Health = slices.Clone(m.Health[:min(len(m.Health), 1+room/1000)])
	for i := range m.Health {
		r := &m.Health[i]
		r.Detail = clip(r.Detail, room/8)
		r.Advice = clip(r.Advice, room/8)
	}
	return m
}

// clip cuts a text after n bytes, and marks the cut. It leaves no part of a command, which might do
// something else than the whole.
func clip(text string, n int) string {
	if len(text) <= n {
		return text
	}
	text = strings.ToValidUTF8(text[:n], "")
	lastLine := text[strings.LastIndexByte(text, '\n')+1:]
	if strings.Count(lastLine, "`")%2 == 1 {
		text = text[:strings.LastIndexByte(text, '`')]
	}
	return text + "…"
}
