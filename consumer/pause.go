package consumer

import (
	"errors"
	"log/slog"
	"sync"
	"time"

	"outlog/internal/retry"
	"outlog/outbox"
)

// A consumer pauses itself when going on would do harm: after a handler's
// Outage, and when the events of many aggregates fail in a row, which no event
// is to blame for. Each pause is longer than the one before; a success ends
// the series, and so does having nothing left to do.

const (
	pauseMin = 100 * time.Millisecond
	pauseMax = time.Minute
	// stormAfter is how many aggregates must fail in a row, none succeeding
	// between, to make it a storm. Between two pauses as many are tried again,
	// so that a few hundred poison events do not hold up those after them.
	stormAfter = 20
	stormMax   = 10 * time.Second
)

// pauser is safe for concurrent use.
type pauser struct {
	log    *slog.Logger
	outage retry.Outage // the series of pauses

	mu     sync.Mutex
	until  time.Time
	times  int                           // pauses since the last success
	storm  bool                          // events of many aggregates fail, and none has succeeded since
	failed map[outbox.Aggregate]struct{} // in a row
}

// left is how long the consumer still has to pause.
func (p *pauser) left() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Until(p.until)
}

func (p *pauser) begin(reason string, top time.Duration) {
	if time.Until(p.until) > 0 {
		return // the same cause, reported by a handler that ran beside the first
	}
	p.times++
	d := pauseMin + retry.Jitter(pauseMin, top-pauseMin, p.times)
	p.until = time.Now().Add(d)
	if p.outage.Fail(errors.New(reason)) {
		p.log.Warn("consumer pauses by itself", "reason", reason, "first_pause", d.Round(time.Millisecond))
	}
}

// failure notes a handler that did not succeed. An outage begins or prolongs a pause, and so
// do failures of many aggregates in a row. A permanent one says nothing about other events.
func (p *pauser) failure(f *failure) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !f.parks() {
		p.begin("outage: "+retry.FirstLine(f.text), pauseMax)
		return
	}
	if !f.tells() || f.kind == kindPermanent {
		return
	}
	if p.failed == nil {
		p.failed = map[outbox.Aggregate]struct{}{}
	}
	p.failed[f.event.Aggregate()] = struct{}{}
	if len(p.failed) >= stormAfter {
		clear(p.failed)
		p.storm = true
		p.begin("events of many aggregates fail in a row", stormMax)
	}
}

// success ends the series, unless it is of an effect that began before the pause did: that
// says nothing about the cause.
func (p *pauser) success() {
	p.mu.Lock()
	defer p.mu.Unlock()
	clear(p.failed)
	p.storm = false
	if time.Until(p.until) <= 0 {
		p.times = 0
		p.end()
	}
}

// idle ends the series when nothing is left that could succeed, because the events that failed
// are dead. They still count as failures in a row.
func (p *pauser) idle() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Until(p.until) <= 0 {
		p.storm = false
		p.end()
	}
}

func (p *pauser) end() {
	if after, was := p.outage.End(); was {
		p.log.Info("consumer goes on", "paused_for", after)
	}
}

// storms reports whether events of many aggregates fail and none succeeds.
func (p *pauser) storms() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.storm
}
