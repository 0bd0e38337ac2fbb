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

// fallbackSizes are the sizes in bytes to which a refused notification is shortened, in order. They
// are just below the limits of ntfy and Telegram (4000), Discord (2000) and Pushover (1000).
var smallerSizes = []int{4000, 2000, 1000}

// leftOut ends a text that was shortened.
const leftOut = "Shortened; `outlog status` shows everything."

// sendMessage adds the time and the host name to a message, and sends it. While the recipient
// refuses it in a way that may mean "too large", sendMessage tries shorter versions. shortenedTo is
// the size in bytes of the last version, or 0 if the message was not shortened.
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
		d.Unconditional = true // The full message has already passed `notify_when`.
		shortenedTo = len(d.JSON)
		err = to.Send(ctx, d)
	}
	return shortenedTo, err
}

// document encodes the message. It appends a line with the host and the log's path to the text.
func (m message) document() Document {
	m.Text += "\n" + strings.Trim(m.Host+", "+m.Log, ", ")
	if m.Health == nil {
		m.Health = []node.Reason{}
	}
	body, _ := json.Marshal(m) // a message always encodes
	return Document{JSON: body, Text: m.Text, Unconditional: m.Test}
}

// documentWithin shortens the message in steps of 10%, until its JSON has at most maxBytes. The
// result is larger only if the parts that cannot be shortened, such as the log's path, need more.
func (m message) within(size int) Document {
	for room := size; ; room = room * 9 / 10 {
		d := m.shortened(room).document()
		if len(d.JSON) <= size || room == 0 {
			return d
		}
	}
}

// shortened returns a copy of the message whose text is cut to textBytes. The other fields get
// smaller shares, because people read the text. Cutting at the end is safe, because both the text
// and the list of reasons begin with the most important part.
func (m message) shortened(room int) message {
	if len(m.Text) > room {
		m.Text = clip(m.Text, room) + "\n" + leftOut
	}
	m.Summary = clip(m.Summary, room/4)

	maxReasons := 1 + room/1000
	m.Health = slices.Clone(m.Health[:min(len(m.Health), maxReasons)])
	for i := range m.Health {
		r := &m.Health[i]
		r.Detail = clip(r.Detail, room/8)
		r.Advice = clip(r.Advice, room/8)
	}
	return m
}

// truncate cuts a text after maxBytes, and appends an ellipsis. It never leaves half of a command
// in backticks, because a partial command might do something different.
func clip(text string, n int) string {
	if len(text) <= n {
		return text
	}
	text = strings.ToValidUTF8(text[:n], "")

	lastLine := text[strings.LastIndexByte(text, '\n')+1:]
	endsInsideCommand := strings.Count(lastLine, "`")%2 == 1
	if endsInsideCommand {
		text = text[:strings.LastIndexByte(text, '`')]
	}
	return text + "…"
}
