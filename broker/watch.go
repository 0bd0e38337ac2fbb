package broker

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"outlog/internal/base/retry"
)

// suspicion is a reason for an immediate health check.
type suspicion struct {
	reason string
	// strike says that the server left publishes unanswered. A healthy server that does it
	// twice in a row is started again too: a damaged message can keep it busy for ever while
	// it passes health checks.
	strike bool
}

// suspect asks for a health check. It never blocks; one request may stand for
// several.
func (b *Broker) suspect(s suspicion) {
	if s.strike {
		b.strikes.Add(1)
	}
	select {
	case b.suspects <- s:
	default:
	}
}

// cleared says that the server acknowledged a publish.
func (b *Broker) cleared() {
	b.strikes.Store(0)
	b.progressed.Store(true)
	if b.idle.Swap(false) {
		select {
		case b.roused <- struct{}{}:
		default:
		}
	}
}

// watch returns why the server must be started again, or nil when ctx ends.
func (b *Broker) watch(ctx context.Context, check func(context.Context) error) error {
	tick := time.NewTimer(b.opts.HealthInterval)
	defer tick.Stop()
	for {
		var why suspicion
		select {
		case <-ctx.Done():
			return nil
		case <-b.roused:
			tick.Reset(b.opts.HealthInterval)
			continue
		case <-tick.C:
			pause := b.opts.HealthInterval
			if b.idle.Swap(true) {
				pause *= idleIntervals
			}
			tick.Reset(pause)
		case why = <-b.suspects:
		}
		if err := check(ctx); err != nil {
			return err
		}
		if n := b.strikes.Load(); n >= maxStrikes {
			return fmt.Errorf("the server does not answer: %d appends timed out in a row (%s)", n, why.reason)
		}
	}
}

const maxStrikes = 2

// idleIntervals is how many intervals pass between two health checks of a server to which no
// relay publishes. After the next publish, a check follows within one interval.
const idleIntervals = 5

// health checks a running server.
type health struct {
	b      *Broker
	server *server.Server
	logger *serverLogger
	dir    os.FileInfo
	// known are complaints that were there right after the start, about streams
	// that could not be recovered. A restart does not cure them, the relay's
	// rebuild does.
	known map[string]bool
}

func newHealth(b *Broker, s *server.Server, logger *serverLogger) *health {
	h := &health{b: b, server: s, logger: logger, known: map[string]bool{}}
	h.dir, _ = os.Stat(string(b.dir))
	for _, c := range h.complaints() {
		h.known[c] = true
		b.log.Warn("the server cannot read a stream; it will be rebuilt from the log", "reason", c)
	}
	return h
}

// check returns an error if two consecutive checks of the server fail.
func (h *health) check(ctx context.Context) error {
	err := h.checkWithTimeout(ctx)
	if err == nil || !retry.Pause(ctx, h.b.opts.HealthInterval/4) {
		return nil
	}
	return h.checkWithTimeout(ctx)
}

// checkWithTimeout runs one check, within StopTimeout.
func (h *health) checkWithTimeout(ctx context.Context) error {
	select {
	case h.b.rebuild <- struct{}{}:
	case <-ctx.Done():
		return nil
	}
	var err error
	if !within(h.b.opts.StopTimeout, func() { err = h.once(); <-h.b.rebuild }) {
		return fmt.Errorf("the health check hangs")
	}
	return err
}

func (h *health) once() error {
	if text := h.logger.fatal.Load(); text != nil {
		return fmt.Errorf("fatal server error: %s", *text)
	}
	if !h.server.Running() {
		return fmt.Errorf("the server has stopped")
	}
	for _, c := range h.complaints() {
		if !h.known[c] {
			return fmt.Errorf("unhealthy: %s", c)
		}
	}
	return h.files()
}

func (h *health) complaints() []string {
	var found []string
	for _, e := range h.server.Healthz(&server.HealthzOptions{Details: true}).Errors {
		if strings.HasPrefix(e.Stream, ".") {
			continue // a deleted stream whose files are still being removed
		}
		found = append(found, e.Error)
	}
	return found
}

// files notices a store that was deleted under the server. The server itself
// does not: it goes on acknowledging into files without a name.
func (h *health) files() error {
	now, err := os.Stat(string(h.b.dir))
	if err != nil {
		return fmt.Errorf("the store directory is gone: %w", err)
	}
	if !os.SameFile(h.dir, now) {
		return fmt.Errorf("the store directory %s has been replaced", h.b.dir)
	}
	if !h.b.expected.Load() {
		return nil
	}
	if _, err := os.Stat(h.b.dir.messages(h.b.stream)); err != nil && h.b.expected.Load() {
		return fmt.Errorf("the stream's directory is gone: %w", err)
	}
	return nil
}
