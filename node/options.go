package node

import (
	"cmp"
	"errors"
	"log/slog"
	"path/filepath"
	"time"

	"go.opentelemetry.io/otel/trace"

	"outlog/broker"
	"outlog/internal/base/platform"
	"outlog/internal/engine/retention"
	"outlog/mirror"
	"outlog/outbox"
	"outlog/relay"
	"outlog/store"
)

// Options configures a Node. Dir or DB is required; the zero value of every
// other field is its default.
type Options struct {
	// Dir is the data directory: outlog.db and jetstream/ are in it. It is
	// created with mode 0700.
	Dir string
	// DB is a database file instead, for example one that your application has
	// already; the stream is then kept in DB + ".jetstream". Its directory must
	// exist.
	DB string
	// Standby waits for another owner of the database to end, instead of
	// failing.
	Standby bool
	// Synchronous is "FULL" (default: a committed Update survives power loss)
	// or "NORMAL" (power loss may take the last commits).
	Synchronous string
	// ExternalCheckpoint leaves the checkpoints of the database to another program,
	// such as Litestream; see store.Options. Default: off.
	ExternalCheckpoint bool
	// AllowNetworkFS opens a database on a network file system; see store.Options.
	// Default: off.
	AllowNetworkFS bool
	// Migrations are your own tables' schema changes, run at Open.
	Migrations []store.Migrations
	// Registry knows the schema versions of event types: Append checks payloads,
	// and consumers get old events in their newest version. nil: neither.
	Registry *outbox.Registry
	// NoBroker runs without stream and relay: consumers follow the log by
	// themselves. For tests and for programs without subscribers.
	NoBroker bool
	// NATS opens the broker: its URL is an external server to use instead of the
	// embedded one, its Listen lets clients in. Zero: embedded, for this node alone.
	NATS broker.NATS
	// Site names this node at headquarters, at Upstream.URL, which takes every event of the
	// log: 1 to 64 letters, digits, '-' and '_'. The log is not pruned before headquarters
	// has an event. Empty: there is none.
	Site string
	// Upstream is how the NATS servers are reached over which headquarters listens; they
	// need no JetStream. URL, Creds, Token, CA, Cert and Key count.
	Upstream broker.NATS
	// Join is a token of `outlog sites add`. It makes this node a site of a headquarters that
	// runs its own hub, and supplies Site and Upstream.URL. It is a secret. Empty: none.
	Join string
	// Hub makes this node a headquarters that runs a hub for sites with tokens. It is the
	// host:port on which the hub listens with TLS, or ws://host:port for none, behind a proxy
	// that ends TLS. Empty: none.
	Hub string
	// Collect makes this node a headquarters for the sites of external NATS servers, with or
	// without Hub. URL, Creds, Token, CA, Cert and Key count. Zero: none.
	Collect broker.NATS
	// CollectSubjects are where sites publish to on those servers: the last token of each is a
	// site's name, or * for any. Empty: up.*
	CollectSubjects []string
	// KeepIDs makes a headquarters leave aggregate ids as the sites have them, instead of
	// writing SITE/ID. Default: off.
	KeepIDs bool
	// Mirror fills this node's log from the stream of another one, at NATS.URL; Append is
	// refused, and no relay runs. Its Logger is the node's own. Zero: the log is its own.
	Mirror mirror.Options
	// StreamMaxAge is how long the stream keeps messages, from 1 s. 0: 7 days.
	StreamMaxAge time.Duration
	// StreamMaxBytes is the size above which the stream drops its oldest
	// messages, from 1 MiB. 0: 1 GiB, and no more than a quarter of MaxDisk.
	StreamMaxBytes int64
	// Relay tunes the relay: windows, polling, attempts, what a dead event does.
	// Stream, MaxAge, External, Upstream, Private, DrainTimeout, TracerProvider, Logger and Failpoint
	// are the node's own.
	Relay relay.Options
	// Retention is how long an event stays in the log at least, from 1 min. 0: for ever.
	// Events that are unread by a consumer, parked or unpublished stay longer, and so do the
	// later events of a parked event's aggregate.
	Retention time.Duration
	// RetentionBytes is the size of the log (payloads, headers, and 256 bytes for
	// each event) above which the oldest events go, whatever their age, from 1 MiB.
	// 0: no limit. The same stays.
	RetentionBytes int64
	// Forget is the age after which an aggregate whose events are all pruned is forgotten, so that
	// its next event has version 1 again. It is at least 1 min. Near MaxDisk, younger aggregates are
	// forgotten too. Defaults to 0, which keeps versions for ever.
	Forget time.Duration
	// MaxDisk is how many bytes database, write-ahead log and stream may take, from
	// 64 MiB. Above fifteen sixteenths of it, or when the file system has less than
	// a sixteenth of it free, Append returns ErrDiskBudget. 0: no limit.
	MaxDisk int64
	// Archive is a directory to which events are written before they are
	// pruned. Empty: they are not.
	Archive string
	// ArchiveFormat is "ndjson" (NDJSON compressed with zstd) or "parquet".
	// Empty: ndjson.
	ArchiveFormat string
	// InboxWindow is for how many positions below its cursor a consumer keeps inbox rows, from
	// 1000. 0: 1000000. -1: all of them. The cursor alone already keeps those events from
	// being applied again.
	InboxWindow int64
	// HistoryAge is how long failed attempts are remembered, from 1 h. 0: 2160 h.
	// -1: for ever.
	HistoryAge time.Duration
	// DrainTimeout bounds each step of an orderly stop, 1 ms to 10 min. 0: 5 s.
	DrainTimeout time.Duration
	// Logger receives all messages, each with the component that it is from: store,
	// broker, relay, consumer, retention, disk or node. nil: warnings and errors go to
	// slog.Default().
	Logger *slog.Logger
	// TracerProvider makes the spans for an event that is part of a trace. nil: none, but
	// traces are passed on. The global one is not used.
	TracerProvider trace.TracerProvider
	// Now is the clock for timestamps. nil: time.Now.
	Now func() time.Time
	// Failpoint, when set, is called at the named points of all write paths.
	// For tests only.
	Failpoint func(point string) error
}

// ErrInvalidOption is returned for an option out of its range.
var ErrInvalidOption = errors.New("invalid option")

const (
	defaultStreamMaxAge   = 7 * 24 * time.Hour
	defaultStreamMaxBytes = 1 << 30
)

func (o Options) withDefaults() (Options, error) {
	o = o.withJoin()
	if o.StreamMaxBytes == 0 {
		o.StreamMaxBytes = defaultStreamMaxBytes
		if o.MaxDisk != 0 {
			o.StreamMaxBytes = min(o.StreamMaxBytes, o.MaxDisk/4)
		}
	}
	o.Synchronous = cmp.Or(o.Synchronous, "FULL")
	o.DrainTimeout = cmp.Or(o.DrainTimeout, 5*time.Second)
	o.InboxWindow = cmp.Or(o.InboxWindow, 1_000_000)
	o.HistoryAge = cmp.Or(o.HistoryAge, 90*24*time.Hour)
	o.ArchiveFormat = cmp.Or(o.ArchiveFormat, string(retention.NDJSON))
	if err := o.check(); err != nil {
		return o, err
	}
	o.Archive = platform.Absolute(o.Archive)                     // the program may change its working directory
	o.StreamMaxAge = cmp.Or(o.StreamMaxAge, defaultStreamMaxAge) // only one that was asked for can contradict Retention
	o.Logger = platform.LoggerOption(o.Logger)
	return o, nil
}

// DatabasePath is the database file of a data directory.
func DatabasePath(dir string) string { return filepath.Join(dir, "outlog.db") }

// Paths returns the database file, and the directory of the embedded server's
// stream.
func (o Options) Paths() (database, stream string) {
	if o.DB != "" {
		return o.DB, platform.Resolve(o.DB) + ".jetstream" // one stream, whatever link leads to the file
	}
	return DatabasePath(o.Dir), filepath.Join(o.Dir, "jetstream")
}

// store opens the database.
func (o Options) store(path string) store.Options {
	return store.Options{Path: path, Synchronous: o.Synchronous, ExternalCheckpoint: o.ExternalCheckpoint, AllowNetworkFS: o.AllowNetworkFS,
		Migrations: o.migrations(), Logger: o.logger("store"), Now: o.Now, Failpoint: o.Failpoint}
}

func (o Options) hook(point string) error { return platform.Failpoint(o.Failpoint, point) }

// logger is for one part of the node.
func (o Options) logger(component string) *slog.Logger {
	return platform.LoggerOption(o.Logger).With("component", component)
}

// Logger returns Options.Logger for one component of the program, named in its lines.
func (n *Node) Logger(component string) *slog.Logger { return n.opts.logger(component) }
