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
type checkRequest struct {
	reason string

	// isStall is true if a publish timed out, or the stream could not be recreated. See maxStalls.
	isStall bool
}

// requestHealthCheck makes monitor check the server now. It never blocks: if a request is already
// pending, one check serves both.
func (b *Broker) requestHealthCheck(request checkRequest) {
	if request.isStall {
		b.stalls.Add(1)
	}

	select {
	case b.checkRequests <- request:
	default:
	}
}

// recordPublishAck records that the server has acknowledged a publish. If the broker was idle,
// health checks return to their normal interval.
func (b *Broker) recordPublishAck() {
	b.stalls.Store(0)
	b.hasWorked.Store(true)

	if b.isIdle.Swap(false) {
		select {
		case b.idleEnded <- struct{}{}:
		default:
		}
	}
}

// monitor calls check at regular intervals and on request. It returns an error when a check fails
// or the server keeps stalling, and nil when ctx ends.
func (b *Broker) monitor(ctx context.Context, check func(context.Context) error) error {
	timer := time.NewTimer(b.opts.HealthInterval)
	defer timer.Stop()

	for {
		var request checkRequest
		select {
		case <-ctx.Done():
			return nil
		case <-b.idleEnded:
			timer.Reset(b.opts.HealthInterval)
			continue
		case <-timer.C:
			interval := b.opts.HealthInterval
			if b.isIdle.Swap(true) { // No publish has cleared the flag since the last tick.
				interval *= idleSlowdown
			}
			timer.Reset(interval)
		case request = <-b.checkRequests:
		}

		if err := check(ctx); err != nil {
			return err
		}
		if n := b.stalls.Load(); n >= maxStalls {
			return fmt.Errorf("the server does not answer: %d appends timed out in a row (%s)", n, request.reason)
		}
	}
}

// maxStalls is the number of stalls in a row after which the server is restarted, even if it looks
// healthy. A damaged message can keep the server busy forever while it passes its health checks.
const maxStalls = 2

// idleSlowdown multiplies the time between health checks while nothing is published. After the
// next publish, a check follows within one normal interval.
const idleSlowdown = 5

// healthChecker checks one run of the embedded server.
type healthChecker struct {
	broker     *Broker
	server     *server.Server
	logger     *serverLogger
	initialDir os.FileInfo

	// initialErrors are the errors that the server reported right after its start, for streams
	// that it could not recover. They are ignored, because only the relay's rebuild fixes them.
	initialErrors map[string]bool
}

func newHealthChecker(b *Broker, s *server.Server, logger *serverLogger) *healthChecker {
	h := &healthChecker{broker: b, server: s, logger: logger, initialErrors: map[string]bool{}}
	h.initialDir, _ = os.Stat(string(b.dir))

	for _, reason := range h.serverErrors() {
		h.initialErrors[reason] = true
		b.log.Warn("the server cannot read a stream; it will be rebuilt from the log", "reason", reason)
	}
	return h
}

// check returns an error if two consecutive checks of the server fail.
func (h *healthChecker) check(ctx context.Context) error {
	if err := h.checkWithTimeout(ctx); err == nil {
		return nil
	}

	if !retry.Sleep(ctx, h.broker.opts.HealthInterval/4) {
		return nil
	}
	return h.checkWithTimeout(ctx)
}

// checkWithTimeout runs one check while it holds rebuildLock. A check that takes longer than
// StopTimeout fails.
func (h *healthChecker) checkWithTimeout(ctx context.Context) error {
	select {
	case h.broker.rebuildLock <- struct{}{}:
	case <-ctx.Done():
		return nil
	}

	var err error
	checkAndUnlock := func() {
		err = h.checkOnce()
		<-h.broker.rebuildLock
	}
	if !finishesWithin(h.broker.opts.StopTimeout, checkAndUnlock) {
		return fmt.Errorf("the health check hangs")
	}
	return err
}

func (h *healthChecker) checkOnce() error {
	if text := h.logger.firstFatal.Load(); text != nil {
		return fmt.Errorf("fatal server error: %s", *text)
	}
	if !h.server.Running() {
		return fmt.Errorf("the server has stopped")
	}

	for _, reason := range h.serverErrors() {
		if !h.initialErrors[reason] {
			return fmt.Errorf("unhealthy: %s", reason)
		}
	}
	return h.checkFiles()
}

// serverErrors returns the errors that the server's own health endpoint reports.
func (h *healthChecker) serverErrors() []string {
	var reasons []string
	for _, e := range h.server.Healthz(&server.HealthzOptions{Details: true}).Errors {
		if strings.HasPrefix(e.Stream, ".") {
			continue // The stream is deleted, and the server is still removing its files.
		}
		reasons = append(reasons, e.Error)
	}
	return reasons
}

// checkFiles detects a store that was deleted or replaced while the server runs. The server does
// not notice that, and keeps acknowledging messages that it writes to unlinked files.
func (h *healthChecker) checkFiles() error {
	currentDir, err := os.Stat(string(h.broker.dir))
	if err != nil {
		return fmt.Errorf("the store directory is gone: %w", err)
	}
	if !os.SameFile(h.initialDir, currentDir) {
		return fmt.Errorf("the store directory %s has been replaced", h.broker.dir)
	}

	if !h.broker.streamExists.Load() {
		return nil
	}
	if _, err := os.Stat(h.broker.dir.messagesPath(h.broker.streamName)); err != nil {
		if isStillExpected := h.broker.streamExists.Load(); isStillExpected {
			return fmt.Errorf("the stream's directory is gone: %w", err)
		}
	}
	return nil
}
