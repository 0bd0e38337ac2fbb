package released

import (
	"cmp"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
)

// Arrival is one delivery of an event to a target.
type Arrival struct {
	Target   string
	Header   http.Header     // nil unless the target is a webhook
	Body     []byte          // of the webhook's request; for a batch it has other documents too
	Document json.RawMessage // exactly as it arrived
}

// Name returns the name in the event's payload, such as "dead-2". For a captured row it
// is the last value of the column name.
func (a Arrival) Name() string {
	var d struct {
		Payload struct {
			Name          string
			Before, After struct{ Name string }
		}
	}
	_ = json.Unmarshal(a.Document, &d) // a malformed document has no name, which no test expects
	return cmp.Or(d.Payload.Name, d.Payload.After.Name, d.Payload.Before.Name)
}

// Receiver records what reaches the targets of an installation. It serves each webhook
// target at URL/NAME.
type Receiver struct {
	URL string
	// Release is closed to let the requests succeed that have the status Held.
	Release chan struct{}

	mu       sync.Mutex
	arrivals []Arrival
}

// The statuses with which a Receiver does not respond at once.
const (
	Hang = -1 // it never responds
	Held = -2 // it responds with 204 once Release is closed
)

// NewReceiver starts a receiver. It responds to "TARGET NAME" with the status in failures,
// and to every other event with 204. A batch gets the status of its first failing event.
func NewReceiver(t T, failures map[string]int) *Receiver {
	r := &Receiver{Release: make(chan struct{})}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		body, err := io.ReadAll(req.Body)
		if err != nil {
			return
		}
		var documents []json.RawMessage
		if json.Unmarshal(body, &documents) != nil {
			documents = []json.RawMessage{body}
		}
		status := 0
		for _, document := range documents {
			a := Arrival{strings.TrimPrefix(req.URL.Path, "/"), req.Header, body, document}
			r.add(a)
			status = cmp.Or(status, failures[a.Target+" "+a.Name()])
		}
		switch status {
		case Hang:
			<-req.Context().Done()
		case Held:
			select {
			case <-r.Release:
				w.WriteHeader(http.StatusNoContent)
			case <-req.Context().Done():
			}
		case 0:
			w.WriteHeader(http.StatusNoContent)
		default:
			http.Error(w, "not today", status)
		}
	}))
	t.Cleanup(server.Close)
	r.URL = server.URL
	return r
}

func (r *Receiver) add(a Arrival) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.arrivals = append(r.arrivals, a)
}

// Arrivals returns all deliveries so far, oldest first.
func (r *Receiver) Arrivals() []Arrival {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.arrivals)
}

// Has returns a function that reports whether all the named events have reached a target.
func (r *Receiver) Has(target string, names ...string) func() bool {
	return func() bool {
		arrivals := r.Arrivals()
		for _, name := range names {
			if !slices.ContainsFunc(arrivals, func(a Arrival) bool { return a.Target == target && a.Name() == name }) {
				return false
			}
		}
		return true
	}
}
