package process

import (
	"io"
	"sync"
	"time"
)

// LogQueue is an asynchronous writer for a service's stderr. It keeps the service from blocking on
// a pipe that is not being read. If its buffer of 1 MiB is full, it drops lines and counts them.
type LogQueue struct {
	out io.Writer

	mu      sync.Mutex
	pending []byte
	dropped int
	flushed chan struct{} // The drain goroutine closes it on exit. It is nil while none runs.
	onDrop  func(dropped int)
}

const (
	logQueueBytes = 1 << 20
	// flushTimeout is how long a stopping service waits for its last lines to be written.
	flushTimeout = time.Second
)

// NewLogQueue returns a queue in front of out.
func NewLogQueue(out io.Writer) *LogQueue { return &LogQueue{out: out} }

// Write queues a line for a background goroutine to write, or drops it if the queue is full. It
// never blocks or fails.
func (q *LogQueue) Write(line []byte) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()

	isFull := len(q.pending) > 0 && len(q.pending)+len(line) > logQueueBytes
	if isFull {
		q.dropped++
		return len(line), nil
	}

	q.pending = append(q.pending, line...)
	// Start the goroutine unless it is running. It closes flushed when it exits.
	if q.flushed == nil {
		q.flushed = make(chan struct{})
		go q.drain()
	}
	return len(line), nil
}

// drain writes the pending lines, and returns when there are none left.
func (q *LogQueue) drain() {
	for {
		q.mu.Lock()
		lines := q.pending
		dropped := q.dropped
		onDrop := q.onDrop
		q.pending, q.dropped = nil, 0
		if len(lines) == 0 {
			close(q.flushed)
			q.flushed = nil
			q.mu.Unlock()
			return
		}
		q.mu.Unlock()

		_, _ = q.out.Write(lines) // There is nowhere to report an error.
		if dropped > 0 && onDrop != nil {
			onDrop(dropped)
		}
	}
}

// OnDrop sets a function that receives the number of dropped lines, once the output accepts writes
// again.
func (q *LogQueue) OnDrop(report func(dropped int)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.onDrop = report
}

// Flush waits until all lines are written, but no longer than flushTimeout.
func (q *LogQueue) Flush() {
	q.mu.Lock()
	flushed := q.flushed
	q.mu.Unlock()

	if flushed != nil {
		select {
		case <-flushed:
		case <-time.After(flushTimeout):
		}
	}
}
