// Package pull is the kind of target whose workers long-poll for events over HTTP.
package pull

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"sync"
	"time"

	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/targetfile"
	"outlog/internal/engine/dispatch"
)

// Pull hands events to workers that poll for them over HTTP; see pull_http.go. Each event is
// leased to one worker. If the lease expires without an ack, the event goes to the next worker.
type Pull struct {
	// MinBacklogWait is the minimum time that a poll waits while events are due. If zero, it is 2
	// s. Only tests set it.
	FetchTime time.Duration
}

// Describe implements kind.Target.
func (*Pull) Describe(name string) kind.Description {
	route := "/pull/" + url.PathEscape(name)
	return kind.Description{Kind: "pull", Host: route, Text: "workers at " + route, Pulled: true}
}

// Check implements kind.Target.
func (*Pull) Check() error { return nil }

// Open implements kind.Target. It restores the leases of the previous process, so that each event
// stays with the worker that has it.
func (p *Pull) Open(env kind.Env) (kind.Sender, error) {
	q := &queue{
		backlog:   env.Backlog,
		fetchTime: cmp.Or(p.FetchTime, 2*time.Second),
		made:      make(chan struct{}, 1),
		released:  make(chan struct{}),
		leases:    map[string]*lease{},
		earlier:   map[string]*lease{},
		book:      book{path: targetfile.Path(env.Dir, targetfile.Leases, env.Name)},
	}
	entries, err := q.book.open()
	if err != nil {
		return nil, fmt.Errorf("read the leases: %w", err)
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	for _, e := range entries {
		left := time.Until(e.Until)
		l := &lease{
			eventID: e.EventID,
			receipt: e.Receipt,
			since:   e.Since,
			lapsed:  left <= 0,
			result:  make(chan dispatch.Result, 1),
		}
		q.begin(l, max(left, restartGrace))
		q.earlier[l.eventID] = l
	}

	if env.EndedLeases != nil {
		go q.watchOperators(env.EndedLeases)
	}
	return q, nil
}

// queue is the sender of a Pull.
type queue struct {
	backlog func(ctx context.Context, leased int) bool
	// minBacklogWait is the minimum time that a poll waits while events are due. The dispatcher
	// reads events only when a worker polls, so even a poll with wait=0s must give it time.
	fetchTime time.Duration
	made      chan struct{} // It holds at most one pending signal.
	released  chan struct{} // Release closes it.

	mu     sync.Mutex
	asking []*request        // The oldest poll comes first.
	leases map[string]*lease // The key is the receipt.
	// restoredLeases holds the leases of the previous process by event id, each until the
	// dispatcher sends its event.
	earlier map[string]*lease
	book    book
}

// longPoll is a worker's pending request for events.
type request struct {
	id     string // The worker may choose an id, with which it can cancel the poll.
	cancel context.CancelFunc
	most   int
	lease  time.Duration

	offers []offer
	bytes  int
	begun  chan struct{} // It is closed when the first offer is added.
	full   chan struct{} // It is closed when no further offer fits.
}

// offer is a leased event on its way to a worker. Only the poll holds the document, so a leased
// event uses no memory here once the response is written.
type offer struct {
	receipt  string
	attempt  int // The first attempt is 1.
	document []byte
}

// lease is a worker's temporary claim on an event.
type lease struct {
	eventID string
	receipt string
	since   time.Time
	until   time.Time

	// expiredDuringDowntime is true if the lease ran out while outlog was not running, and the
	// worker has not extended it since.
	lapsed bool

	timer  *time.Timer
	result chan dispatch.Result // It is buffered, and receives one result when the lease ends.
}

const (
	// batchLinger is how long a poll waits for more events after its first. The events from one
	// read of the log arrive together.
	gather = 2 * time.Millisecond
	// backlogCheckInterval is how often a poll that has timed out checks whether events are still
	// due.
	fetchPoll = 10 * time.Millisecond
	// maxResponseBytes is the size at which no further event is added to a response.
	responseBytes = 8 << 20
	// restartGrace is the minimum duration of a restored lease. Its worker may still be busy with
	// the event, and could not extend the lease while outlog was down.
	restartGrace = 5 * time.Second
	// revocationCheckInterval is how often the queue checks whether an operator has ended a lease.
	operatorPoll = time.Second
)

// NoWorker is the result of a Send for which no worker is waiting.
var NoWorker = dispatch.Result{Verdict: dispatch.Requeued, Status: "no worker has asked for it"}

var (
	stopping  = dispatch.Result{Verdict: dispatch.Requeued, Status: "outlog is stopping"}
	leaseOver = dispatch.Result{
		Verdict:  dispatch.RetryAfter,
		Status:   "the lease ended before the worker answered",
		TooLarge: true,
	}
	leaseEnded  = dispatch.Result{Verdict: dispatch.Requeued, Status: "an operator ended the lease"}
	leaseLapsed = dispatch.Result{Verdict: dispatch.Requeued, Status: "the lease ended while outlog was not running"}
)

// Room implements kind.Puller.
func (q *queue) Room() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := 0
	for _, r := range q.asking {
		n += r.most - len(r.offers)
	}
	return n
}

// Leased implements kind.Puller.
func (q *queue) Leased() []string {
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.Collect(maps.Keys(q.earlier))
}

// RoomMade implements kind.Puller.
func (q *queue) RoomMade() <-chan struct{} { return q.made }

// Send implements kind.Sender. It leases the event to the worker that has waited longest, and
// blocks until the lease ends.
func (q *queue) Send(ctx context.Context, e kind.Event) dispatch.Result {
	l := q.leaseToWorker(e)
	if l == nil {
		return NoWorker
	}

	select {
	case r := <-l.result:
		return r
	case <-ctx.Done():
		status := fmt.Sprint("the worker did not answer: ", context.Cause(ctx))
		q.endLease(l.receipt, "", dispatch.Result{Status: status})
		return <-l.result
	}
}

// startLease activates a lease and starts its expiry timer. The caller must hold mu.
func (q *queue) begin(l *lease, d time.Duration) {
	l.until = time.Now().Add(d)
	l.timer = time.AfterFunc(d, func() { q.expire(l) })
	q.leases[l.receipt] = l
}

func (l *lease) entry() entry {
	return entry{Receipt: l.receipt, EventID: l.eventID, Since: l.since, Until: l.until}
}

// leaseToWorker leases an event to the oldest poll. It returns nil if no poll is waiting. If a
// worker leased the event before a restart, it returns that lease instead.
func (q *queue) leaseToWorker(e kind.Event) *lease {
	q.mu.Lock()
	defer q.mu.Unlock()

	if l := q.earlier[e.ID]; l != nil {
		delete(q.earlier, e.ID)
		return l
	}
	if len(q.asking) == 0 {
		return nil
	}

	r := q.asking[0]
	l := &lease{
		eventID: e.ID,
		receipt: rand.Text(),
		since:   time.Now(),
		result:  make(chan dispatch.Result, 1),
	}
	q.begin(l, r.lease)
	q.book.write(l.entry(), q.leases)

	r.offers = append(r.offers, offer{receipt: l.receipt, attempt: e.Attempts + 1, document: e.Body})
	r.bytes += len(e.Body)

	if len(r.offers) == 1 {
		close(r.begun)
	}
	if len(r.offers) == r.most || r.bytes >= responseBytes {
		close(r.full)
		q.asking = slices.Delete(q.asking, 0, 1)
	}
	return l
}

// expire ends a lease whose timer has fired. The expiry uses an attempt, because the event may
// be crashing its workers. A lease that ran out while outlog was down uses none.
func (q *queue) expire(l *lease) {
	q.mu.Lock()
	defer q.mu.Unlock()

	hasEnded := q.leases[l.receipt] != l
	wasExtended := time.Now().Before(l.until)
	if hasEnded || wasExtended {
		return
	}

	q.book.write(entry{Receipt: l.receipt}, q.leases)
	if l.lapsed {
		q.end(l, leaseLapsed)
	} else {
		q.end(l, leaseOver)
	}

	// If the dispatcher sends the event now, it must go to the next worker.
	delete(q.earlier, l.eventID)
}

// watchRevocations periodically ends the leases that an operator has asked to end. It returns
// when the queue is released.
func (q *queue) watchOperators(requests func() map[string]time.Time) {
	tick := time.Tick(operatorPoll)
	for {
		select {
		case <-q.released:
			return
		case <-tick:
		}
		if q.leased() > 0 {
			q.endEarly(requests())
		}
	}
}

// revokeLeases ends the leases of the events in revokedAt, which has the time of the operator's
// request by event id. A lease that started after the request is not affected.
func (q *queue) endEarly(asked map[string]time.Time) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, l := range q.leases {
		if asked[l.eventID].After(l.since) {
			q.book.write(entry{Receipt: l.receipt}, q.leases)
			q.end(l, leaseEnded)
		}
	}
}

// finishLease removes an active lease, and passes result to the Send that waits for it. It does
// not write to the lease file. The caller must hold mu.
func (q *queue) end(l *lease, r dispatch.Result) {
	l.timer.Stop()
	delete(q.leases, l.receipt)
	l.result <- r
}

// endLease ends the lease with a receipt, and reports whether the receipt was accepted. action
// is the worker's "ack" or "nack", or "" if outlog ends the lease.
func (q *queue) endLease(receipt, action string, r dispatch.Result) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	l := q.leases[receipt]
	if l == nil {
		// A worker repeats its request if it has missed the response, so a duplicate is accepted.
		return action != "" && q.book.answered[receipt] == action
	}

	q.book.write(entry{Receipt: receipt, Answer: action}, q.leases)
	q.end(l, r)
	return true
}

// extend makes a lease expire after duration from now, and reports whether it was still active.
func (q *queue) extend(receipt string, d time.Duration) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	l := q.leases[receipt]
	if l == nil {
		return false
	}

	l.until = time.Now().Add(d)
	l.lapsed = false
	l.timer.Reset(d)
	q.book.write(l.entry(), q.leases)
	return true
}

// poll waits for up to maxEvents events, and leases them for leaseDuration. It returns no
// events if none arrives before wait has passed, ctx ends or the queue is released.
func (q *queue) ask(ctx context.Context, id string, most int, wait, d time.Duration) []offer {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	r := &request{
		id:     id,
		cancel: cancel,
		most:   most,
		lease:  d,
		begun:  make(chan struct{}),
		full:   make(chan struct{}),
	}
	q.mu.Lock()
	if !kind.IsClosed(q.released) {
		q.asking = append(q.asking, r)
	}
	q.mu.Unlock()

	// Wake the dispatcher, which sends events only while a poll is waiting.
	select {
	case q.made <- struct{}{}:
	default:
	}

	q.await(ctx, r, wait)

	q.mu.Lock()
	defer q.mu.Unlock()
	q.asking = slices.DeleteFunc(q.asking, func(other *request) bool { return other == r })
	return r.offers
}

// cancelPolls ends the waiting polls that have an id, and returns their number.
func (q *queue) cancel(id string) (n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, r := range q.asking {
		if r.id == id {
			r.cancel()
			n++
		}
	}
	return n
}

// waitForOffers blocks until a poll has events, times out or is cancelled. While events are
// due, it extends a short wait to minBacklogWait.
func (q *queue) await(ctx context.Context, r *request, wait time.Duration) {
	fetched := time.Now().Add(q.fetchTime)
	timer := time.NewTimer(wait)

	for {
		select {
		case <-r.begun:
			r.lingerForMore(ctx)
			return
		case <-q.released:
			return
		case <-ctx.Done():
			return
		case <-timer.C:
		}

		expectsEvents := q.backlog != nil && time.Now().Before(fetched) && q.backlog(ctx, q.leased())
		if !expectsEvents {
			return
		}
		timer.Reset(fetchPoll)
	}
}

// lingerForMore waits up to batchLinger for the poll to fill up.
func (p *request) lingerForMore(ctx context.Context) {
	select {
	case <-p.full:
	case <-time.After(gather):
	case <-ctx.Done():
	}
}

func (q *queue) leased() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.leases)
}

// Release implements kind.Puller. The leases stay in the file for the next process.
func (q *queue) Release() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if kind.IsClosed(q.released) {
		return
	}

	close(q.released)
	q.asking, q.earlier = nil, nil
	for _, l := range q.leases {
		q.end(l, stopping)
	}
	q.book.close()
}

// Close implements kind.Sender.
func (q *queue) Close() { q.Release() }
