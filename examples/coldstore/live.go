package main

import (
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"strings"
	"time"
)

// heartbeatInterval is the longest silence of the stream. The page takes three of them for a hung program.
const heartbeatInterval = 5 * time.Second

// streamState sends the page's live part as a server-sent event, whenever it differs.
func (m *monitor) streamState(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // nginx would hold the events back.

	var sent string
	var sentAt time.Time
	for range m.node.Changes(r.Context()) {
		html, err := m.renderState(r)
		if err != nil {
			log.Print(err)
			return // The browser connects again.
		}

		if html != sent {
			oneLine, _ := json.Marshal(html) // A string always encodes.
			send(w, "data: %s\n\n", oneLine)
			sent, sentAt = html, time.Now()
		} else if time.Since(sentAt) >= heartbeatInterval {
			send(w, "event: heartbeat\ndata:\n\n")
			sentAt = time.Now()
		}
	}
}

func (m *monitor) renderState(r *http.Request) (string, error) {
	page, err := m.readPage(r.Context())
	if err != nil {
		return "", err
	}

	var html strings.Builder
	err = pageTemplate.ExecuteTemplate(&html, "state", page)
	return html.String(), err
}

// send gives up on a browser that does not read. That ends the request's context.
func send(w http.ResponseWriter, format string, args ...any) {
	out := http.NewResponseController(w)
	_ = out.SetWriteDeadline(time.Now().Add(10 * time.Second))
	fmt.Fprintf(w, format, args...)
	_ = out.Flush()
	_ = out.SetWriteDeadline(time.Time{})
}
