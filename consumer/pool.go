package consumer

import (
	"slices"
	"sync"
	"time"
)

// pool works off a queue of effects per lane. Effects share a goroutine, whose stack has grown
// to what their work needs, so a goroutine waits a moment for more work before it ends.
type pool struct {
	stop <-chan struct{} // once it is closed, goroutines do not wait
	wake chan struct{}   // one value for each waiting goroutine that has got work; its capacity bounds the goroutines
	each int             // bounds the effects of one call of do
	do   func([]*effect) // may end its goroutine

	mu      sync.Mutex
	queues  [lanes][]*effect
	last    lane // from which effects were taken last
	workers int
	waiting int // workers that wait and have not been woken
	retries int // workers that have a retry
}

// linger is how long a goroutine waits for more work.
const linger = 50 * time.Millisecond

// add queues an effect.
func (p *pool) add(e *effect, l lane) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.queues[l] = append(p.queues[l], e)
	switch {
	case p.waiting > 0:
		p.waiting--
		p.wake <- struct{}{}
	case p.workers < cap(p.wake):
		p.workers++
		go p.work(false)
	}
}

// work runs a worker. retried says that its last effect was a retry.
func (p *pool) work(retried bool) {
	ended := false
	defer func() {
		if !ended { // do has ended the goroutine
			go p.work(retried)
		}
	}()
	timer := time.NewTimer(linger)
	defer timer.Stop()
	for !ended {
		var some []*effect
		if some, retried = p.take(retried); len(some) > 0 {
			p.do(some)
		} else {
			ended = !p.await(timer)
		}
	}
}

// await waits for work, and reports whether there is some. If not, it counts the worker as ended.
func (p *pool) await(timer *time.Timer) bool {
	timer.Reset(linger)
	select {
	case <-p.wake:
		return true
	case <-timer.C:
	case <-p.stop:
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	select {
	case <-p.wake:
		return true
	default:
		p.waiting--
		p.workers--
		return false
	}
}

// clear empties the queues and returns what they held.
func (p *pool) clear() (all []*effect) {
	p.mu.Lock()
	defer p.mu.Unlock()
	all, p.queues = slices.Concat(p.queues[:]...), [lanes][]*effect{}
	return all
}

// take gives a worker the effects that have waited the longest in the next lane that has any, and
// reports whether that is a retry. If there are none, it counts the worker as waiting. Retries
// leave one of several workers free, because each of them may run into its timeout again.
func (p *pool) take(retried bool) (some []*effect, retry bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if retried {
		p.retries--
	}
	for range lanes {
		p.last = (p.last + 1) % lanes
		queue := p.queues[p.last]
		if len(queue) == 0 {
			p.queues[p.last] = nil // its array still holds the effects
			continue
		}
		if retry = !queue[0].failedAt.IsZero() && !queue[0].probe; retry {
			if p.retries >= max(1, cap(p.wake)-1) {
				continue
			}
			p.retries++
		}
		n := min(p.each, len(queue))
		p.queues[p.last] = queue[n:]
		return queue[:n:n], retry
	}
	p.waiting++
	return nil, false
}
