package broker

import (
	"cmp"
	"fmt"
	"log/slog"
	"math"
	"regexp"
	"time"

	"outlog/internal/base/platform"
)

// Options configure a Broker. The zero value of every field but Dir and LogID
// is its default.
type Options struct {
	// Dir is the store directory, made with mode 0700. It belongs to the broker
	// alone, and to one process: the caller holds the lock that says so, because
	// the server takes none. Required, unless NATS.URL is given.
	Dir string
	// LogID is the id of the log that is published: 1 to 64 letters, digits, '-' and '_'. The
	// stream is named after it, so that another log's messages can never be taken for this
	// one's. Required.
	LogID string
	// NATS names an external server to use instead of the embedded one, or lets clients
	// use the embedded one. Zero: neither.
	NATS NATS
	// MaxAge is how long the stream keeps a message. From 1 s. Default 7 days.
	// -1: for ever.
	MaxAge time.Duration
	// MaxBytes is the size above which the stream drops its oldest messages.
	// From 1 MiB. Default 1 GiB. -1: no limit.
	MaxBytes int64
	// MaxMessage is the largest message, headers included, in bytes. 64 KiB to
	// 64 MiB. Default 2 MiB. Headers alone may take up to 64 KiB of it.
	MaxMessage int
	// AckWait is how long the durable of a Source waits for an acknowledgement before it
	// delivers a message again. From 100 ms. Default 30 s.
	AckWait time.Duration
	// PublishTimeout is how long an acknowledgement, or an answer of the
	// server's API, is waited for. 10 ms to 5 min. Default 5 s.
	PublishTimeout time.Duration
	// StartTimeout is how long a start of the server may take. Reading the store
	// back takes about a second per GB on an SSD. From 100 ms. Default 1 min.
	StartTimeout time.Duration
	// StopTimeout is how long the server may take to stop. From 100 ms.
	// Default 10 s.
	StopTimeout time.Duration
	// HealthInterval is the time between two health checks of the server, five times that
	// while nothing is published. 10 ms to 1 min. Default 1 s.
	HealthInterval time.Duration
	// BackoffMin and BackoffMax bound the pause before the server is started
	// again after a failure: exponential with full jitter. From 1 ms. Defaults
	// 100 ms and 10 s.
	BackoffMin, BackoffMax time.Duration
	// Logger receives the server's log. Default: none; warnings and errors go to
	// slog.Default().
	Logger *slog.Logger
	// Failpoint, when set, is called at the named points of a start; an error
	// fails the start. For tests only.
	Failpoint func(point string) error
}

func (o Options) hook(point string) error { return platform.Failpoint(o.Failpoint, point) }

var logIDForm = regexp.MustCompile(`^[A-Za-z0-9_-]{1,64}$`)

func (o Options) withDefaults() (Options, error) {
	const forever = time.Duration(math.MaxInt64)
	o.MaxAge = cmp.Or(o.MaxAge, 7*24*time.Hour)
	o.MaxBytes = cmp.Or(o.MaxBytes, 1<<30)
	o.NATS.Subject = cmp.Or(o.NATS.Subject, "outlog")
	o.NATS.Replicas = cmp.Or(o.NATS.Replicas, 1)
	o.Logger = platform.LoggerOption(o.Logger)
	err := cmp.Or(
		platform.Option("MaxMessage", &o.MaxMessage, 2<<20, 64<<10, 64<<20),
		platform.Option("AckWait", &o.AckWait, 30*time.Second, 100*time.Millisecond, forever),
		platform.Option("PublishTimeout", &o.PublishTimeout, 5*time.Second, 10*time.Millisecond, 5*time.Minute),
		platform.Option("StartTimeout", &o.StartTimeout, time.Minute, 100*time.Millisecond, forever),
		platform.Option("StopTimeout", &o.StopTimeout, 10*time.Second, 100*time.Millisecond, forever),
		platform.Option("HealthInterval", &o.HealthInterval, time.Second, 10*time.Millisecond, time.Minute),
		platform.Option("BackoffMin", &o.BackoffMin, 100*time.Millisecond, time.Millisecond, forever),
		platform.Option("BackoffMax", &o.BackoffMax, max(10*time.Second, o.BackoffMin), o.BackoffMin, forever),
	)
	switch {
	case err != nil:
	case o.Dir == "" && o.NATS.URL == "":
		err = fmt.Errorf("%s = %q, must be a directory", "Dir", o.Dir)
	case !logIDForm.MatchString(o.LogID):
		err = fmt.Errorf("LogID = %q, must be 1 to 64 letters, digits, '-' and '_'", o.LogID)
	case o.MaxAge != -1 && o.MaxAge < time.Second:
		err = fmt.Errorf("MaxAge = %v, must be at least 1s, or -1", o.MaxAge)
	case o.MaxBytes != -1 && o.MaxBytes < 1<<20:
		err = fmt.Errorf("MaxBytes = %d, must be at least 1048576, or -1", o.MaxBytes)
	default:
		return o, o.NATS.validate()
	}
	return o, fmt.Errorf("%w: %w", ErrInvalidOption, err)
}
