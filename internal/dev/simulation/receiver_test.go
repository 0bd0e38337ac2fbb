//go:build unix

package simulation

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// behaviour is how a receiver answers.
type behaviour struct {
	// respond answers a request, and reports whether the receiver has accepted the event.
	respond func(w http.ResponseWriter, r *http.Request, a arrival) (accepted bool)
	// cause is what outlog must report if every request ends this way. It is "" for a receiver
	// that accepts the events of healthy aggregates.
	cause string
	// lingers says that outlog keeps waiting after the repair, until an operator resumes the target.
	lingers bool
}

var healthy = behaviour{respond: func(http.ResponseWriter, *http.Request, arrival) bool { return true }}

// healthyAggregate begins the ids of aggregates that only a wholly failing receiver refuses.
const healthyAggregate = "healthy-"

// status is a receiver that answers every request with a status, and with Retry-After unless that is "".
func status(code int, retryAfter string) behaviour {
	return behaviour{cause: fmt.Sprint("answered ", code), lingers: retryAfter != "" || code == http.StatusGone,
		respond: func(w http.ResponseWriter, _ *http.Request, _ arrival) bool {
			if retryAfter != "" {
				w.Header().Set("Retry-After", retryAfter)
			}
			w.WriteHeader(code)
			return false
		}}
}

// forSomeEvents is a receiver that fails like b for two of three events, and never for a healthy aggregate.
func forSomeEvents(b behaviour) behaviour {
	return behaviour{lingers: b.lingers, respond: func(w http.ResponseWriter, r *http.Request, a arrival) bool {
		return a.Payload.N%3 == 0 || strings.HasPrefix(a.AggregateID, healthyAggregate) || b.respond(w, r, a)
	}}
}

// failsOnce is a receiver that refuses every 150th event at first.
func failsOnce() behaviour {
	var refused sync.Map
	return behaviour{respond: func(w http.ResponseWriter, _ *http.Request, a arrival) bool {
		if _, again := refused.LoadOrStore(a.Payload.N, true); again || a.Payload.N%150 > 0 {
			return true
		}
		w.WriteHeader(http.StatusInternalServerError)
		return false
	}}
}

// failures are the ways in which a receiver fails.
var failures = []behaviour{
	status(http.StatusInternalServerError, ""),
	status(http.StatusUnauthorized, ""),
	status(http.StatusGone, ""),
	status(http.StatusServiceUnavailable, "3600"),
	status(http.StatusTooManyRequests, "0"),
	forSomeEvents(status(http.StatusUnprocessableEntity, "")),
	forSomeEvents(status(http.StatusTooManyRequests, "3600")),
	{cause: "failed every attempt", respond: func(w http.ResponseWriter, _ *http.Request, _ arrival) bool { // the connection breaks
		if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
			_ = conn.Close()
		}
		return false
	}},
	{cause: "failed every attempt", respond: func(_ http.ResponseWriter, r *http.Request, _ arrival) bool { // it never answers
		<-r.Context().Done()
		return false
	}},
}

// arrival is one request to a receiver.
type arrival struct {
	EventID       string `json:"event_id"`
	AggregateID   string `json:"aggregate_id"`
	Type          string
	Headers       struct{ Tenant string }
	Payload       struct{ N int }
	Summary, Text string // of a notification
	Alarm         bool
	accepted      bool
	path          string
}

// receiver is the webhook of a target.
type receiver struct {
	name, types, url string
	formerly         string
	timeout          time.Duration // of its target; 2 s if zero
	lingered         bool          // it has had a behaviour that lingers, which a restore can bring back

	mu        sync.Mutex
	behaviour behaviour
	arrivals  []arrival
}

func newReceiver(t *testing.T, name, types string) *receiver {
	r := &receiver{name: name, types: types, behaviour: healthy}
	server := httptest.NewServer(r)
	t.Cleanup(server.Close)
	r.url = server.URL
	return r
}

func (r *receiver) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	var a arrival
	// Only after the whole body does the server notice that the client has gone.
	if body, err := io.ReadAll(request.Body); err != nil || json.Unmarshal(body, &a) != nil { // outlog was killed while it sent
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	a.path = request.URL.Path
	a.accepted = r.current().respond(w, request, a)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.arrivals = append(r.arrivals, a)
}

func (r *receiver) wants(kind string) bool { return r.types == "*" || r.types == kind }

// setBehaviour sets how the receiver answers from now on.
func (r *receiver) setBehaviour(b behaviour) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.behaviour, r.lingered = b, r.lingered || b.lingers
}

func (r *receiver) current() behaviour {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.behaviour
}

// requestCount returns how many requests have come.
func (r *receiver) requestCount() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.arrivals)
}

// allArrivals returns every request so far.
func (r *receiver) allArrivals() []arrival {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.arrivals)
}

// acceptedEvents returns the ledger's indexes of the accepted events.
func (r *receiver) acceptedEvents() map[int]struct{} {
	got := map[int]struct{}{}
	for _, a := range r.allArrivals() {
		if a.accepted {
			got[a.Payload.N] = struct{}{}
		}
	}
	return got
}
