package notify

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/utc"
	"outlog/node"
)

// fallbackSizes are the sizes in bytes to which a refused notification is shortened, in order. They
// are just below the limits of ntfy and Telegram (4000), Discord (2000) and Pushover (1000).
var fallbackSizes = []int{4000, 2000, 1000}

// shortenedNotice ends a text that was shortened.
const shortenedNotice = "Shortened; `outlog status` shows everything."

// SendMessage adds the time and the host name to a message, and sends it. While the recipient
// refuses it in a way that may mean "too large", SendMessage tries shorter versions. shortenedTo is
// the size in bytes of the last version, or 0 if the message was not shortened.
func (r *Recipient) SendMessage(ctx context.Context, msg Message) (shortenedTo int, err error) {
	msg.At = time.Now().UTC()
	msg.Host, _ = os.Hostname() // The message is useful without it.

	doc := msg.document()
	err = r.Send(ctx, doc)
	for _, size := range fallbackSizes {
		if !errors.Is(err, errMaybeTooLarge) {
			break
		}
		if len(doc.JSON) <= size {
			continue
		}

		doc = msg.documentWithin(size)
		doc.BypassWhen = true // The full message has already passed `notify_when`.
		shortenedTo = len(doc.JSON)
		err = r.Send(ctx, doc)
	}
	return shortenedTo, err
}

// document encodes the message. It appends a line with the host and the log's path to the text.
func (m Message) document() Document {
	m.Text += "\n" + strings.Trim(m.Host+", "+m.Log, ", ")
	if m.Health == nil {
		m.Health = []node.Reason{}
	}
	body, _ := json.Marshal(utc.Times(m)) // A message always encodes.
	return Document{Message: m, JSON: body, BypassWhen: m.Test}
}

// documentWithin shortens the message in steps of 10%, until its JSON has at most maxBytes. The
// result is larger only if the parts that cannot be shortened, such as the log's path, need more.
func (m Message) documentWithin(maxBytes int) Document {
	for textBytes := maxBytes; ; textBytes = textBytes * 9 / 10 {
		d := m.shortened(textBytes).document()
		if len(d.JSON) <= maxBytes || textBytes == 0 {
			return d
		}
	}
}

// shortened returns a copy of the message whose text is cut to textBytes. The other fields get
// smaller shares, because people read the text. Cutting at the end is safe, because both the text
// and the list of reasons begin with the most important part.
func (m Message) shortened(textBytes int) Message {
	if len(m.Text) > textBytes {
		m.Text = truncate(m.Text, textBytes) + "\n" + shortenedNotice
	}
	m.Summary = truncate(m.Summary, textBytes/4)

	maxReasons := 1 + textBytes/1000
	m.Health = slices.Clone(m.Health[:min(len(m.Health), maxReasons)])
	for i := range m.Health {
		r := &m.Health[i]
		r.Detail = truncate(r.Detail, textBytes/8)
		r.Advice = truncate(r.Advice, textBytes/8)
	}
	return m
}

// truncate cuts a text after maxBytes, and appends an ellipsis. It never leaves half of a command
// in backticks, because a partial command might do something different.
func truncate(text string, maxBytes int) string {
	if len(text) <= maxBytes {
		return text
	}
	text = strings.ToValidUTF8(text[:maxBytes], "")

	lastLine := text[strings.LastIndexByte(text, '\n')+1:]
	endsInsideCommand := strings.Count(lastLine, "`")%2 == 1
	if endsInsideCommand {
		text = text[:strings.LastIndexByte(text, '`')]
	}
	return text + "…"
}
