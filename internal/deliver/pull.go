package deliver

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"sync"
	"time"

	"outlog/consumer"
)

// Pull hands events to workers that ask for them. An event is leased to a worker: if
// the lease ends before the worker has answered, the event goes to the next.
//
// Leases survive a restart in the file given to NewPull: the next process keeps each event
// for the worker that has it.
type Pull struct {
	made chan struct{} // capacity 1: there is a new request

	mu     sync.Mutex
	closed bool
	asking []*request        // in order of arrival
	leases map[string]*lease // by receipt
	// earlier holds the leases of the previous process, by event, until the consumer
	// sends that event.
	earlier map[string]*lease
	book    book
}

// request is a worker that waits for events.
type request struct {
	most   int
	lease  time.Duration
	leases []*lease
	begun  chan struct{} // closed with the first event
	full   chan struct{} // closed with the last one that fits
}

// lease is an event that a worker holds.
type lease struct {
	Event
	receipt string
	until   time.Time
	timer   *time.Timer
	answer  chan error // capacity 1: what becomes of the event
}

// gather is how long a request that has got an event waits for more: events from one
// read of the log arrive together.
const gather = 2 * time.Millisecond

var (
	errNoWorker  = errors.New("no worker asks for it")
	errStopping  = errors.New("outlog stops")
	errLeaseOver = errors.New("the lease ended before the worker had answered")
)

// NewPull returns a Pull without workers. path is where it keeps its leases, "" for nowhere.
func NewPull(path string) *Pull {
	return &Pull{made: make(chan struct{}, 1), leases: map[string]*lease{}, earlier: map[string]*lease{}, book: book{path: path}}
}

// Open restores the leases of the previous process. Call it after that process has ended,
// and before any other method.
func (p *Pull) Open() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	entries, err := p.book.open()
	for _, e := range entries {
		l := &lease{Event: Event{ID: e.EventID}, receipt: e.Receipt, answer: make(chan error, 1)}
		p.begin(l, time.Until(e.Until))
		p.earlier[l.ID] = l
	}
	return err
}

// Room is how many events workers wait for. It is consumer.Options.Room.
func (p *Pull) Room() (n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, r := range p.asking {
		n += r.most - len(r.leases)
	}
	return n
}

// RoomMade is consumer.Options.RoomMade.
func (p *Pull) RoomMade() <-chan struct{} { return p.made }

// Send gives an event to the worker that has waited longest, and returns that worker's
// result. Without a worker the event is due again at once.
func (p *Pull) Send(ctx context.Context, e Event) error {
	l := p.hand(e)
	if l == nil {
		return consumer.Later(errNoWorker, 0)
	}
	select {
	case err := <-l.answer:
		return err
	case <-ctx.Done():
		p.endLease(l.receipt, nil)
		return context.Cause(ctx)
	}
}

// begin activates a lease. The caller must hold mu.
func (p *Pull) begin(l *lease, d time.Duration) {
	l.until = time.Now().Add(d)
	l.timer = time.AfterFunc(d, func() { p.expire(l) })
	p.leases[l.receipt] = l
}

func (l *lease) entry() entry { return entry{l.receipt, l.ID, l.until} }

// hand leases an event to the first request with room for it, nil if there is none. If a
// worker has it from before a restart, hand returns that lease.
func (p *Pull) hand(e Event) *lease {
	p.mu.Lock()
	defer p.mu.Unlock()
	if l := p.earlier[e.ID]; l != nil {
		delete(p.earlier, e.ID)
		return l
	}
	if len(p.asking) == 0 {
		return nil
	}
	r := p.asking[0]
	l := &lease{Event: e, receipt: rand.Text(), answer: make(chan error, 1)}
	p.begin(l, r.lease)
	p.book.write(l.entry(), p.leases)
	if r.leases = append(r.leases, l); len(r.leases) == 1 {
		close(r.begun)
	}
	if len(r.leases) == r.most {
		close(r.full)
		p.asking = p.asking[1:]
	}
	return l
}

// expire ends a lease whose time is over, unless it was extended meanwhile. It counts
// as an attempt: the event may be crashing its workers.
func (p *Pull) expire(l *lease) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.leases[l.receipt] == l && !time.Now().Before(l.until) {
		p.end(l, consumer.RetryAfter(0, errLeaseOver))
		delete(p.earlier, l.ID) // if the consumer sends it now, it goes to the next worker
	}
}

// end ends an active lease. The caller must hold mu.
func (p *Pull) end(l *lease, err error) {
	l.timer.Stop()
	delete(p.leases, l.receipt)
	if !p.closed {
		p.book.write(entry{Receipt: l.receipt}, p.leases)
	}
	l.answer <- err
}

// endLease ends a lease with what became of its event, and reports whether it was still
// in force.
func (p *Pull) endLease(receipt string, err error) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.leases[receipt]
	if l != nil {
		p.end(l, err)
	}
	return l != nil
}

// extend lets a lease end d from now, and reports whether it was still in force.
func (p *Pull) extend(receipt string, d time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.leases[receipt]
	if l != nil {
		l.until = time.Now().Add(d)
		l.timer.Reset(d)
		p.book.write(l.entry(), p.leases)
	}
	return l != nil
}

// ask waits for events until ctx ends. Getting none is not an error.
func (p *Pull) ask(ctx context.Context, most int, d time.Duration) []*lease {
	r := &request{most: most, lease: d, begun: make(chan struct{}), full: make(chan struct{})}
	p.mu.Lock()
	if p.closed {
		p.mu.Unlock()
		return nil
	}
	p.asking = append(p.asking, r)
	p.mu.Unlock()
	select {
	case p.made <- struct{}{}:
	default:
	}
	select {
	case <-r.begun:
		more := time.NewTimer(gather)
		defer more.Stop()
		select {
		case <-r.full:
		case <-more.C:
		}
	case <-ctx.Done():
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.asking = slices.DeleteFunc(p.asking, func(other *request) bool { return other == r })
	return r.leases
}

// Close stops handing out events, so that a shutdown does not wait for workers. Leases
// stay active for the next process.
func (p *Pull) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed, p.asking = true, nil
	for _, l := range p.leases {
		p.end(l, consumer.Later(errStopping, 0))
	}
	p.book.close()
}
