package process

import (
	"io"
	"sync"
	"time"
)

// LogQueue passes writes on to a service's stderr from a goroutine of its own, so that no part of the
// service waits for a pipe that is not read. Lines that do not fit are dropped and counted.
type LogQueue struct {
	out io.Writer

	mu      sync.Mutex
	pending []byte
	dropped int
	flushed chan struct{} // closed when the goroutine has ended; nil while none runs
	report  func(dropped int)
}

const (
	logQueueBytes = 1 << 20
	// flushWithin is how long a service that ends waits for its last lines.
	flushWithin = time.Second
)

// NewLogQueue returns a queue in front of out.
func NewLogQueue(out io.Writer) *LogQueue { return &LogQueue{out: out} }

// Write never blocks or fails.
func (q *LogQueue) Write(line []byte) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.pending) > 0 && len(q.pending)+len(line) > logQueueBytes {
		q.dropped++
		return len(line), nil
	}
	q.pending = append(q.pending, line...)
	if q.flushed == nil {
		q.flushed = make(chan struct{})
		go q.drain()
	}
	return len(line), nil
}

func (q *LogQueue) drain() {
	for {
		q.mu.Lock()
		lines := q.pending
		dropped := q.dropped
		report := q.report
		q.pending, q.dropped = nil, 0
		if len(lines) == 0 {
			close(q.flushed)
			q.flushed = nil
			q.mu.Unlock()
			return
		}
		q.mu.Unlock()
		_, _ = q.out.Write(lines) // there is no other place for an error
		if dropped > 0 && report != nil {
			report(dropped)
		}
	}
}

// OnDrop makes the queue call report once it has room again after it has dropped lines.
func (q *LogQueue) OnDrop(report func(dropped int)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.report = report
}

// Flush waits until all lines are written, but no longer than flushWithin.
func (q *LogQueue) Flush() {
	q.mu.Lock()
	flushed := q.flushed
	q.mu.Unlock()
	if flushed != nil {
		select {
		case <-flushed:
		case <-time.After(flushWithin):
		}
	}
}
