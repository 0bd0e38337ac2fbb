package main

import (
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"strings"
	"time"
)

// streamState sends the page's live part as a server-sent event, whenever it differs.
func (m *monitor) streamState(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // nginx would hold the events back.

	sent := ""
	for range m.node.Changes(r.Context()) {
		html, err := m.renderState(r)
		if err != nil {
			log.Print(err)
			return // The browser connects again.
		}
		if html != sent {
			send(w, html)
			sent = html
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
func send(w http.ResponseWriter, html string) {
	oneLine, _ := json.Marshal(html) // A string always encodes.

	out := http.NewResponseController(w)
	_ = out.SetWriteDeadline(time.Now().Add(10 * time.Second))
	fmt.Fprintf(w, "data: %s\n\n", oneLine)
	_ = out.Flush()
	_ = out.SetWriteDeadline(time.Time{})
}
