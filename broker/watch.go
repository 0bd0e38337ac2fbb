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

// checkRequest asks for an immediate health check.
type suspicion struct {
	reason string

	// isStall is true if a publish timed out, or the stream could not be recreated. See maxStalls.
	strike bool
}

// requestHealthCheck never blocks. If a request is already pending, one check serves both.
func (b *Broker) suspect(s suspicion) {
	if s.strike {
		b.strikes.Add(1)
	}

	select {
	case b.suspects <- s:
	default:
	}
}

// recordPublishAck records that the server has acknowledged a publish. If the broker was idle,
// health checks return to their normal interval.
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

// monitor calls check at regular intervals and on request. It returns an error when a check fails
// or the server keeps stalling, and nil when ctx ends.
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
			if b.idle.Swap(true) { // No publish has cleared the flag since the last tick.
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

// maxStalls is the number of stalls in a row after which the server is restarted, even if it looks
// healthy. A damaged message can keep the server busy forever while it passes its health checks.
const maxStrikes = 2

// idleSlowdown multiplies the time between health checks while nothing is published. After the
// next publish, a check follows within one normal interval.
const idleIntervals = 5

// healthChecker checks one run of the embedded server.
type health struct {
	b      *Broker
	server *server.Server
	logger *serverLogger
	dir    os.FileInfo

	// initialErrors are the errors that the server reported right after its start, for streams
	// that it could not recover. They are ignored, because only the relay's rebuild fixes them.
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
	if err := h.checkWithTimeout(ctx); err == nil {
		return nil
	}

	if !retry.Pause(ctx, h.b.opts.HealthInterval/4) {
		return nil
	}
	return h.checkWithTimeout(ctx)
}

// checkWithTimeout runs one check while it holds rebuildLock. A check that takes longer than
// StopTimeout fails.
func (h *health) checkWithTimeout(ctx context.Context) error {
	select {
	case h.b.rebuild <- struct{}{}:
	case <-ctx.Done():
		return nil
	}

	var err error
	checkAndUnlock := func() {
		err = h.once()
		<-h.b.rebuild
	}
	if !within(h.b.opts.StopTimeout, checkAndUnlock) {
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

// serverErrors returns the errors that the server's own health endpoint reports.
func (h *health) complaints() []string {
	var found []string
	for _, e := range h.server.Healthz(&server.HealthzOptions{Details: true}).Errors {
		if strings.HasPrefix(e.Stream, ".") {
			continue // The stream is deleted, and the server is still removing its files.
		}
		found = append(found, e.Error)
	}
	return found
}

// checkFiles detects a store that was deleted or replaced while the server runs. The server does
// not notice that, and keeps acknowledging messages that it writes to unlinked files.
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
	if _, err := os.Stat(h.b.dir.messages(h.b.stream)); err != nil {
		if isStillExpected := h.b.expected.Load(); isStillExpected {
			return fmt.Errorf("the stream's directory is gone: %w", err)
		}
	}
	return nil
}
