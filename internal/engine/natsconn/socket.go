package natsconn

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"outlog/internal/base/retry"
)

// ErrSilent says that a connection is dead, although it looks open.
var ErrSilent = errors.New("the server has sent nothing")

// Socket is the network connection below a session. It tells a slow link from a dead one, which the
// client library cannot, because it reports only whole messages.
type Socket struct {
	net.Conn
	openedAt      time.Time
	lastRead      atomic.Int64 // nanoseconds after openedAt
	ReceivedBytes atomic.Int64

	// UploadBytes is the largest payload that awaits its acknowledgement.
	UploadBytes atomic.Int64
}

func newSocket(conn net.Conn) *Socket { return &Socket{Conn: conn, openedAt: time.Now()} }

func (s *Socket) Read(p []byte) (int, error) {
	n, err := s.Conn.Read(p)
	if n > 0 {
		s.ReceivedBytes.Add(int64(n))
		s.lastRead.Store(int64(time.Since(s.openedAt)))
	}
	return n, err
}

// AwaitSilence returns ErrSilent once no byte has arrived for limit, or else ctx's error. A server is
// silent while it receives a message, and buffers on the way hide how far that has got. So a large
// message also gets the time that it needs on the slowest link.
func (s *Socket) AwaitSilence(ctx context.Context, limit time.Duration) error {
	calledAt := time.Now()
	for remaining := limit; remaining > 0; {
		if !retry.Sleep(ctx, min(remaining, limit)) {
			return ctx.Err()
		}

		lastReadAt := s.openedAt.Add(time.Duration(s.lastRead.Load()))
		silence := min(time.Since(calledAt), time.Since(lastReadAt))
		remaining = limit + SlowestUpload(s.UploadBytes.Load()) - silence
	}
	return fmt.Errorf("%w for %v", ErrSilent, limit)
}

// SlowestUpload returns how long a message takes on the slowest supported link.
func SlowestUpload(bytes int64) time.Duration {
	const bytesPerSecond = 4 << 10
	return time.Duration(bytes) * time.Second / bytesPerSecond
}

// InterruptAfter closes the connection if the caller has not called finished within grace after ctx
// has ended. Nothing else ends a blocked write, because the client library ignores ctx.
func (s *Socket) InterruptAfter(ctx context.Context, grace time.Duration) (finished func()) {
	running, cancel := context.WithCancel(context.Background())
	stop := context.AfterFunc(ctx, func() {
		if retry.Sleep(running, grace) {
			_ = s.Close() // It may be closed already.
		}
	})

	return func() {
		stop()
		cancel()
	}
}
