//go:build unix

package lives

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
)

// behaviour answers a request, and reports whether the receiver has accepted the event.
type behaviour func(w http.ResponseWriter, a arrival) (accepted bool)

func healthy(http.ResponseWriter, arrival) bool { return true }

func status(code int) behaviour {
	return func(w http.ResponseWriter, _ arrival) bool {
		w.WriteHeader(code)
		return false
	}
}

// failures are the ways in which a receiver fails.
var failures = []behaviour{
	status(http.StatusInternalServerError),
	status(http.StatusUnauthorized),
	func(w http.ResponseWriter, a arrival) bool { // only for some events
		return a.Payload.N%3 != 0 || status(http.StatusUnprocessableEntity)(w, a)
	},
	func(w http.ResponseWriter, _ arrival) bool { // the connection breaks
		if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
			_ = conn.Close()
		}
		return false
	},
}

// arrival is one request to a receiver.
type arrival struct {
	EventID     string `json:"event_id"`
	AggregateID string `json:"aggregate_id"`
	Type        string
	Payload     struct{ N int }
	accepted    bool
}

// receiver is the webhook of a target.
type receiver struct {
	name, types, url string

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
	if json.NewDecoder(request.Body).Decode(&a) != nil { // outlog was killed while it sent
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	a.accepted = r.behaviour(w, a)
	r.arrivals = append(r.arrivals, a)
}

func (r *receiver) wants(kind string) bool { return r.types == "*" || r.types == kind }

// answer sets how the receiver answers from now on.
func (r *receiver) answer(b behaviour) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.behaviour = b
}

// all returns every request so far.
func (r *receiver) all() []arrival {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.arrivals)
}

// got returns the ledger's indexes of the accepted events.
func (r *receiver) got() map[int]struct{} {
	got := map[int]struct{}{}
	for _, a := range r.all() {
		if a.accepted {
			got[a.Payload.N] = struct{}{}
		}
	}
	return got
}
