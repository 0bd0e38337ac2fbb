package command

import (
	"io"
	"os"
	"sync"
	"time"

	"outlog/internal/deliver/kind"
)

// outputPipe collects the output of a program. It reads until the last process has closed the pipe,
// even after the attempt, because a background job would otherwise die of SIGPIPE at its next line.
type outputPipe struct {
	writer *os.File
	ended  chan struct{} // closed when no process has the pipe open

	mu     sync.Mutex
	buffer *headTailBuffer // nil after finish
}

// newOutputPipe returns a pipe that is being read. The caller must call finish.
func newOutputPipe() (*outputPipe, error) {
	reader, writer, err := os.Pipe()
	if err != nil {
		return nil, err
	}

	pipe := &outputPipe{writer: writer, ended: make(chan struct{}), buffer: &headTailBuffer{}}
	go func() {
		defer close(pipe.ended)
		defer reader.Close()
		_, _ = io.Copy(pipe, reader) // An error only cuts the output short.
	}()
	return pipe, nil
}

func (p *outputPipe) Write(text []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.buffer == nil {
		return len(text), nil
	}
	return p.buffer.Write(text)
}

// finish returns the output of a program that has ended. Later output is discarded.
func (p *outputPipe) finish() string {
	_ = p.writer.Close()
	select {
	case <-p.ended:
	case <-time.After(outputTimeout):
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	text := p.buffer.String()
	p.buffer = nil
	return text
}

// headTailBuffer keeps the first and the last bytes that are written to it, up to a total of
// kind.MaxResponseBytes.
type headTailBuffer struct{ head, tail []byte }

func (b *headTailBuffer) Write(p []byte) (int, error) {
	const half = kind.MaxResponseBytes / 2
	n := min(len(p), half-len(b.head))
	b.head = append(b.head, p[:n]...)

	b.tail = append(b.tail, p[n:]...)
	if extra := len(b.tail) - half; extra > 0 {
		b.tail = b.tail[extra:]
	}
	return len(p), nil
}

func (b *headTailBuffer) String() string { return string(b.head) + string(b.tail) }
