package consumer

import (
	"slices"
	"sync"
)

// pool works off a queue of effects per lane, on goroutines that end when all are empty. Effects
// share a goroutine, whose stack has grown to what their work needs.
type pool struct {
	most int             // goroutines
	each int             // bounds the effects of one call of do
	do   func([]*effect) // may end its goroutine

	mu      sync.Mutex
	queues  [lanes][]*effect
	last    lane // from which effects were taken last
	workers int
}

// add queues an effect.
func (p *pool) add(e *effect, l lane) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.queues[l] = append(p.queues[l], e)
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
	all, p.queues = slices.Concat(p.queues[:]...), [lanes][]*effect{}
	return all
}

// take gives a worker the effects that have waited the longest in the next lane that has any. If
// there are none, it counts the worker as ended.
func (p *pool) take() []*effect {
	p.mu.Lock()
	defer p.mu.Unlock()
	for range lanes {
		p.last = (p.last + 1) % lanes
		queue := p.queues[p.last]
		if n := min(p.each, len(queue)); n > 0 {
			p.queues[p.last] = queue[n:]
			return queue[:n:n]
		}
		p.queues[p.last] = nil // its array still holds the effects
	}
	p.workers--
	return nil
}
