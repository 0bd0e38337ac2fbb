package consumer

import "sync"

// pool works off a queue of effects, on goroutines that end when it is empty. Effects share
// a goroutine, whose stack has grown to what their work needs.
type pool struct {
	most int             // goroutines
	each int             // bounds the effects of one call of do
	do   func([]*effect) // may end its goroutine

	mu      sync.Mutex
	queue   []*effect
	workers int
}

// add queues an effect.
func (p *pool) add(e *effect) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.queue = append(p.queue, e)
	if p.workers < p.most {
		p.workers++
		go p.work()
	}
}

func (p *pool) work() {
	some := p.take()
	defer func() {
		if len(some) > 0 { // do has ended the goroutine
			go p.work()
		}
	}()
	for ; len(some) > 0; some = p.take() {
		p.do(some)
	}
}

// clear empties the queue and returns what it held.
func (p *pool) clear() (all []*effect) {
	p.mu.Lock()
	defer p.mu.Unlock()
	all, p.queue = p.queue, nil
	return all
}

// take gives a worker the effects that have waited the longest. If there are none, it counts
// the worker as ended.
func (p *pool) take() []*effect {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := min(p.each, len(p.queue))
	some := p.queue[:n:n]
	if p.queue = p.queue[n:]; n == 0 {
		p.queue = nil // its array still holds the payloads
		p.workers--
	}
	return some
}
