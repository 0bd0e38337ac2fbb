package relay

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"go.opentelemetry.io/otel/trace"

	"outlog/internal/base/platform"
)

// Options configures a Relay. The zero value of each field is its default.
type Options struct {
	// Stream is the stream's name, kept with the cursor for people to read.
	Stream string
	// WindowRows bounds the messages published before their acknowledgements
	// are awaited, 1 to 8192. 0: 2048.
	WindowRows int
	// WindowBytes bounds their payloads, 1 KiB to 64 MiB. 0: 4 MiB.
	WindowBytes int
	// Poll is the longest time between two checks of parked events, 10 ms to 1 min. 0: 1 s.
	// Log and stream are checked after each append, and after five times Poll.
	Poll time.Duration
	// BackoffMax bounds the delay between tries while the broker is
	// unavailable, 1 ms to 10 min. 0: 5 s.
	BackoffMax time.Duration
	// DrainTimeout bounds the publishing of the rest of the log after the
	// context of Run has ended, up to 10 min. 0: 5 s.
	DrainTimeout time.Duration
	// MaxAttempts is how often the broker may refuse an event before it is dead,
	// 1 to 1000. 0: 10. Outages count nothing.
	MaxAttempts int
	// RetryMin and RetryMax bound the delay before a refused event is tried
	// again: anything up to a bound that doubles from one to the other with each
	// attempt. 1 ms to 24 h. 0: 1 s and 5 min.
	RetryMin, RetryMax time.Duration
	// OnDead says what a dead event does to the later ones of its aggregate:
	// Block (default) makes them wait for a redrive or discard, Skip lets them
	// go on, out of order.
	OnDead OnDead
	// MaxAge is how long the stream keeps messages; a rebuilt stream starts
	// with the first event published less than that ago, or up to a window before
	// it with one that came late. 0: for ever.
	MaxAge time.Duration
	// External says that the stream is on an external server. A missing or empty stream is
	// still recreated, and a lost tail published again, but a stream that holds messages is
	// never deleted: where that would be needed, the relay is held up by a *ForeignStreamError
	// until a person has decided. Default: off, the stream is the relay's to delete.
	External bool
	// Upstream says that pub is headquarters. The relay then keeps its cursor, its
	// publications and its parked events beside those of the relay to the stream, so that
	// a log can have both. Default: off.
	Upstream bool
	// Private says that only this node reads the stream, so that events may be published
	// before they are synced: after a power cut the next start rebuilds a stream that
	// holds events that the log has lost. Default: off.
	Private bool
	// TracerProvider makes a span of each publication of an event that is part of
	// a trace. nil: none.
	TracerProvider trace.TracerProvider
	// Logger receives the relay's messages. nil: none; warnings and errors go to
	// slog.Default().
	Logger *slog.Logger
	// Failpoint, when set, is called at the named points of the loop; an error
	// fails the step. For tests only.
	Failpoint func(point string) error
}

// OnDead says what a dead event does to the later ones of its aggregate.
type OnDead int

const (
	Block OnDead = iota // they wait
	Skip                // they go on
)

// ErrInvalidOption is returned for an option out of its range.
var ErrInvalidOption = errors.New("invalid option")

func (o Options) withDefaults() (Options, error) {
	err := cmp.Or(
		platform.Option("WindowRows", &o.WindowRows, 2048, 1, 8192),
		platform.Option("WindowBytes", &o.WindowBytes, 4<<20, 1<<10, 64<<20),
		platform.Option("MaxAttempts", &o.MaxAttempts, 10, 1, 1000),
		platform.Option("Poll", &o.Poll, time.Second, 10*time.Millisecond, time.Minute),
		platform.Option("BackoffMax", &o.BackoffMax, 5*time.Second, time.Millisecond, 10*time.Minute),
		platform.Option("DrainTimeout", &o.DrainTimeout, 5*time.Second, time.Millisecond, 10*time.Minute),
		platform.Option("RetryMin", &o.RetryMin, time.Second, time.Millisecond, 24*time.Hour),
		platform.Option("RetryMax", &o.RetryMax, max(5*time.Minute, o.RetryMin), time.Millisecond, 24*time.Hour),
	)
	switch {
	case err != nil:
	case o.RetryMax < o.RetryMin:
		err = fmt.Errorf("RetryMax = %v, must be at least RetryMin, %v", o.RetryMax, o.RetryMin)
	case o.OnDead != Block && o.OnDead != Skip:
		err = fmt.Errorf("OnDead = %d, must be Block or Skip", o.OnDead)
	case o.MaxAge < 0:
		err = fmt.Errorf("MaxAge = %v, must not be negative", o.MaxAge)
	default:
		o.Logger = platform.LoggerOption(o.Logger)
		return o, nil
	}
	return o, fmt.Errorf("%w: %w", ErrInvalidOption, err)
}
