package deliver

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"outlog/consumer"
	"outlog/internal/web"
)

// Limits of the parameters of a request for events, and their defaults.
const (
	maxEvents    = 1000
	defaultWait  = 30 * time.Second
	maxWait      = 5 * time.Minute
	defaultLease = time.Minute
	maxLease     = 24 * time.Hour
	maxReceipts  = 64 << 10 // bytes of a request's body
	answerTime   = time.Minute
)

// Routes adds the HTTP interface of workers to mux. find returns the pull target of a
// name, nil if there is none.
//
//   - POST /pull/{name}?max=1&wait=30s&lease=60s answers {"events":[…]}, each event
//     with its receipt, as soon as there is one, or none after wait;
//   - POST /pull/{name}/ack, /nack and /extend take {"receipts":[…]}.
func Routes(mux *http.ServeMux, find func(name string) *Pull) {
	handle := func(path string, answer func(p *Pull, w http.ResponseWriter, r *http.Request) error) {
		mux.HandleFunc("POST /pull/{name}"+path, func(w http.ResponseWriter, r *http.Request) {
			p := find(r.PathValue("name"))
			if p == nil {
				web.Problem(w, http.StatusNotFound, "", "there is no pull target of this name", "name")
				return
			}
			err := answer(p, w, r)
			if refused, ok := errors.AsType[*web.InputError](err); ok {
				web.Problem(w, refused.Status, "", refused.Error(), refused.Field)
			}
		})
	}
	handle("", (*Pull).serveEvents)
	handle("/ack", answering(func(p *Pull, receipt string, _ workerAnswer) bool { return p.endLease(receipt, nil) }))
	handle("/nack", answering(func(p *Pull, receipt string, a workerAnswer) bool { return p.endLease(receipt, a.failure()) }))
	handle("/extend", answering(func(p *Pull, receipt string, a workerAnswer) bool { return p.extend(receipt, a.lease) }))
}

// serveEvents answers a request for events.
func (p *Pull) serveEvents(w http.ResponseWriter, r *http.Request) error {
	q := r.URL.Query()
	most := 1
	if text := q.Get("max"); text != "" {
		var err error
		if most, err = strconv.Atoi(text); err != nil || most < 1 || most > maxEvents {
			return web.Refuse("max", fmt.Sprintf("must be a number from 1 to %d", maxEvents))
		}
	}
	wait, err := duration(q, "wait", defaultWait, 0, maxWait)
	if err != nil {
		return err
	}
	lease, err := duration(q, "lease", defaultLease, time.Second, maxLease)
	if err != nil {
		return err
	}
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(wait + answerTime)) // without it the answer is cut off early, but the lease remains
	running, release := web.UntilStop(r.Context())
	defer release()
	ctx, cancel := context.WithTimeout(running, wait)
	defer cancel()
	leases := p.ask(ctx, most, lease)
	if r.Context().Err() != nil { // the worker has gone
		for _, l := range leases {
			p.endLease(l.receipt, consumer.Later(errNoWorker, 0))
		}
		return nil
	}
	events := make([]json.RawMessage, len(leases))
	for i, l := range leases {
		events[i] = append([]byte(`{"receipt":"`+l.receipt+`",`), l.Body[1:]...) // a document is an object with members
	}
	web.JSON(w, http.StatusOK, map[string]any{"events": events})
	return nil
}

func duration(q url.Values, name string, usual, low, high time.Duration) (time.Duration, error) {
	text := q.Get(name)
	if text == "" {
		return usual, nil
	}
	d, err := time.ParseDuration(text)
	if err != nil || d < low || d > high {
		return 0, web.Refuse(name, fmt.Sprintf("must be a duration from %s to %s, such as 30s", low, high))
	}
	return d, nil
}

// workerAnswer is the body of ack, nack and extend.
type workerAnswer struct {
	Receipts []string `json:"receipts"`
	Error    string   `json:"error"` // of nack: kept with the attempt
	After    string   `json:"after"` // of nack: gives the event back without counting an attempt

	after, lease time.Duration
}

// failure returns the error that a nack stands for.
func (a *workerAnswer) failure() error {
	text := strings.ToValidUTF8(a.Error[:min(len(a.Error), keptBytes)], "\uFFFD")
	err := errors.New("the worker has refused it")
	if text != "" {
		err = fmt.Errorf("%w\n%s", err, text)
	}
	if a.After != "" {
		return consumer.Later(err, a.after)
	}
	return err
}

// answering returns a handler that applies an action to each receipt. A receipt whose
// lease has ended does not affect the others.
func answering(take func(p *Pull, receipt string, a workerAnswer) bool) func(*Pull, http.ResponseWriter, *http.Request) error {
	return func(p *Pull, w http.ResponseWriter, r *http.Request) error {
		a, err := readAnswer(w, r)
		if err != nil {
			return err
		}
		over := 0
		for _, receipt := range a.Receipts {
			if !take(p, receipt, a) {
				over++
			}
		}
		if over > 0 {
			web.Problem(w, http.StatusConflict, "Lease over", fmt.Sprintf("the lease of %d of %d receipts is over, and their events go to the next worker; the other receipts were taken", over, len(a.Receipts)), "receipts")
			return nil
		}
		web.JSON(w, http.StatusOK, map[string]int{"receipts": len(a.Receipts)})
		return nil
	}
}

func readAnswer(w http.ResponseWriter, r *http.Request) (a workerAnswer, err error) {
	body, err := web.ReadBody(w, r, maxReceipts, "body")
	if err != nil {
		return a, err
	}
	if json.Unmarshal(body, &a) != nil || len(a.Receipts) == 0 {
		return a, web.Refuse("body", `must be {"receipts":["…"]}, with the receipts of the events`)
	}
	if a.lease, err = duration(r.URL.Query(), "lease", defaultLease, time.Second, maxLease); err != nil {
		return a, err
	}
	if a.After != "" {
		a.after, err = duration(url.Values{"after": {a.After}}, "after", 0, 0, maxLease)
	}
	return a, err
}
