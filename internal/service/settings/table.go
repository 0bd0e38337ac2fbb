package settings

import (
	"slices"
	"time"

	"outlog/internal/base/web"
	"outlog/internal/deliver"
	"outlog/internal/deliver/kind"
	"outlog/internal/source/appfile"
	"outlog/internal/source/capture"
	"outlog/node"
)

// Config holds the settings of a service. Each field has a row in the table below.
type Config struct {
	node.Options
	Access    web.Access
	PostToken string
	// Notify is a webhook or a command, and Heartbeat is a webhook. Each is nil if it is not set,
	// or if only its recorded form is known (see IsRecorded).
	Notify, Heartbeat kind.Target
	// NotifyWhen and NotifyBody are jq expressions over a notification.
	NotifyWhen, NotifyBody string

	Databases  []string
	Pattern    *appfile.Pattern // The glob among Databases, or nil. Package run sets it.
	Outbox     *bool            // It is nil if the key is not set.
	Table      string
	Columns    map[string]string // A constant is enclosed in single quotes.
	RemoveRows *bool             // It is nil if the key is not set.
	Capture    []capture.Spec
	From       string
	OnDamage   string
	Webhook    string // The URL of --webhook, whose target is also in Targets.
	Targets    []deliver.Spec

	Collects       bool // It is set by --collect, or by any key below collect.
	CollectSubject string
	CollectIDs     string
	SilentAfter    time.Duration // If it is zero, a silent site causes no warning.

	LogFormat, LogLevel string

	origins
}

// DefaultHTTP is the address on which `outlog run` listens by default.
const DefaultHTTP = "127.0.0.1:7117"

// ServeDir is the default data directory of `outlog serve`.
const ServeDir = "./outlog-data"

// table has a row for each setting, in the order of --help and of the reference page.
var table = slices.Concat(generalTable, natsTable)

// generalTable has the settings that need no NATS server.
var generalTable = []Row{
	// Where events come from, and where they are stored.
	{
		Key:     "database",
		Flag:    "db",
		Arg:     "FILE",
		Only:    Run,
		Type:    Path,
		List:    true,
		Pattern: true,
		Field:   func(c *Config) any { return &c.Databases },
		Help:    "SQLite file of the application, several files, or a pattern with one file for each tenant.",
	},
	{
		Flag:  "webhook",
		Arg:   "URL",
		Only:  Run,
		Type:  Recipient,
		Field: func(c *Config) any { return &c.Webhook },
		Help:  "Post every event to this URL, as a target named webhook.",
	},
	{
		Key:       "outbox",
		Only:      Run,
		Type:      Bool,
		Otherwise: "true",
		Field:     func(c *Config) any { return &c.Outbox },
		Help:      "Read the outbox table. With false, files that have captured tables are read for those alone.",
	},
	{
		Key:       "table",
		Flag:      "table",
		Arg:       "NAME",
		Only:      Run,
		Otherwise: "outbox",
		Field:     func(c *Config) any { return &c.Table },
		Help:      "Name of the outbox table in the application's file.",
	},
	{
		Key:   "columns",
		Only:  Run,
		Type:  Columns,
		Field: func(c *Config) any { return &c.Columns },
		Help:  "Columns of the table that have other names, such as aggregate_id: order_id, or constants, such as aggregate_type: { value: order }.",
	},
	{
		Key:       "remove_rows",
		Flag:      "remove-rows",
		Only:      Run,
		Type:      Bool,
		Otherwise: "true, unless table or columns is set or the table has other columns",
		Field:     func(c *Config) any { return &c.RemoveRows },
		Help:      "Delete a row from the outbox table once every target has finished its event.",
	},
	{
		Key:   captureKey,
		Only:  Run,
		Type:  Tables,
		Field: func(c *Config) any { return &c.Capture },
		Help:  "Tables whose changes become events without an INSERT in the application, by name.",
	},
	{
		Flag:       "from",
		Arg:        "WHERE",
		Only:       Run,
		NoVariable: true,
		Type:       Choice,
		Values:     []string{"beginning", "now"},
		Field:      func(c *Config) any { return &c.From },
		Help:       "Where to start in a table that outlog has not read before.",
	},
	{
		Key:       "dir",
		Flag:      "dir",
		Arg:       "DIR",
		Only:      Run,
		Shared:    true,
		Type:      Path,
		Otherwise: "next to the database, as app.db.outlog",
		Field:     func(c *Config) any { return &c.Dir },
		Help:      "Data directory, which holds the event log. It is created if it is missing.",
	},
	{
		Key:     "dir",
		Flag:    "dir",
		Arg:     "DIR",
		Only:    Serve,
		Type:    Path,
		Default: ServeDir,
		Field:   func(c *Config) any { return &c.Dir },
		Help:    "Data directory. It is created if it is missing.",
	},

	// The HTTP server, and notifications.
	{
		Key:     "http",
		Flag:    "http",
		Arg:     "HOST:PORT",
		Only:    Run,
		Shared:  true,
		Default: DefaultHTTP,
		Field:   func(c *Config) any { return &c.Access.Addr },
		Help:    "Address of the console, the metrics and the routes for workers. Port 0 picks a free port.",
	},
	{
		Key:     "http",
		Flag:    "http",
		Arg:     "HOST:PORT",
		Only:    Serve,
		Default: "127.0.0.1:8080",
		Field:   func(c *Config) any { return &c.Access.Addr },
		Help:    "Address of the HTTP server. Port 0 picks a free port.",
	},
	{
		Key:    "token",
		Flag:   "token",
		Arg:    "TOKEN",
		Shared: true,
		Type:   Secret,
		Field:  func(c *Config) any { return &c.Access.Token },
		Help:   "Token that HTTP clients must send. It is required unless the server listens on loopback.",
	},
	{
		Key:   "read_token",
		Flag:  "read-token",
		Arg:   "TOKEN",
		Type:  Secret,
		Field: func(c *Config) any { return &c.Access.ReadToken },
		Help:  "Second token, which allows only requests that change nothing.",
	},
	{
		Key:   "post_token",
		Flag:  "post-token",
		Arg:   "TOKEN",
		Only:  Run,
		Type:  Secret,
		Field: func(c *Config) any { return &c.PostToken },
		Help:  "Token that allows only POST /events.",
	},
	{
		Key:   "public_host",
		Flag:  "public-host",
		Arg:   "NAME",
		Field: func(c *Config) any { return &c.Access.PublicHost },
		Help:  "Host name of a reverse proxy on this machine that forwards the Host header.",
	},
	{
		Key:        "notify",
		Flag:       "notify",
		Arg:        "URL|COMMAND",
		Shared:     true,
		Type:       Destination,
		Field:      func(c *Config) any { return &c.Notify },
		TargetKeys: append([]string{"webhook", "command"}, connectionKeys...),
		Help:       "Webhook or command to notify when a problem begins and when it ends.",
	},
	{
		Key:   "notify_when",
		Only:  Run,
		Type:  Expression,
		Field: func(c *Config) any { return &c.NotifyWhen },
		Help:  "A jq expression that selects the notifications to send.",
	},
	{
		Key:   "notify_body",
		Only:  Run,
		Type:  Expression,
		Field: func(c *Config) any { return &c.NotifyBody },
		Help:  "A jq expression that yields what is sent as a notification.",
	},
	{
		Key:        "heartbeat",
		Flag:       "heartbeat",
		Arg:        "URL",
		Only:       Run,
		Type:       Destination,
		Field:      func(c *Config) any { return &c.Heartbeat },
		TargetKeys: append([]string{"webhook"}, connectionKeys...),
		Help:       "URL to request once a minute while outlog is not critical, for a dead man's switch.",
	},

	// Disk space.
	{
		Key:       "retention",
		Flag:      "retention",
		Arg:       "DURATION",
		Type:      Duration,
		Min:       "1m",
		Off:       "0s",
		Otherwise: "keep for ever",
		Field:     func(c *Config) any { return &c.Retention },
		Help:      "Delete events that are older than this, unless they still have to be delivered.",
	},
	{
		Key:       "retention_bytes",
		Flag:      "retention-bytes",
		Arg:       "SIZE",
		Type:      Size,
		Min:       "1MiB",
		Off:       "0",
		Otherwise: "no limit",
		Field:     func(c *Config) any { return &c.RetentionBytes },
		Help:      "Delete the oldest delivered events while the log is larger than this. An event counts with its payload, its headers and 256 bytes.",
	},
	{
		Key:       "forget",
		Flag:      "forget",
		Arg:       "DURATION",
		Only:      Run,
		Type:      Duration,
		Min:       "1m",
		Off:       "0s",
		Otherwise: "keep for ever",
		Field:     func(c *Config) any { return &c.Forget },
		Help:      "Delete the records of imported rows and of aggregates once all their events are pruned and this old.",
	},
	{
		Key:       "max_disk",
		Flag:      "max-disk",
		Arg:       "SIZE",
		Type:      Size,
		Min:       "64MiB",
		Off:       "0",
		Otherwise: "no limit",
		Field:     func(c *Config) any { return &c.MaxDisk },
		Help:      "Stop accepting events before the log and the stream use more disk space than this.",
	},
	{
		Key:   "archive",
		Flag:  "archive",
		Arg:   "DIR",
		Type:  Path,
		Field: func(c *Config) any { return &c.Archive },
		Help:  "Write events to files in this directory before they are deleted.",
	},
	{
		Key:     "archive_format",
		Flag:    "archive-format",
		Arg:     "FORMAT",
		Type:    Choice,
		Values:  []string{"ndjson", "parquet"},
		Default: "ndjson",
		Field:   func(c *Config) any { return &c.ArchiveFormat },
		Help:    "Format of the archive files. NDJSON is compressed with zstd.",
	},
	{
		Key:     "inbox_window",
		Flag:    "inbox-window",
		Arg:     "POSITIONS",
		Type:    Int,
		Min:     "1000",
		Off:     "-1",
		Default: "1000000",
		Field:   func(c *Config) any { return &c.InboxWindow },
		Help:    "Keep the records of finished events for this many positions behind each cursor; -1 keeps all.",
	},
	{
		Key:     "history_age",
		Flag:    "history-age",
		Arg:     "DURATION",
		Type:    Duration,
		Min:     "1h",
		Off:     "-1ns",
		Default: "2160h",
		Field:   func(c *Config) any { return &c.HistoryAge },
		Help:    "Keep the records of failed attempts for this long; -1ns keeps them for ever.",
	},

	// The process.
	{
		Flag:    "synchronous",
		Arg:     "MODE",
		Only:    Serve,
		Type:    Choice,
		Values:  []string{"full", "normal"},
		Default: "full",
		Field:   func(c *Config) any { return &c.Synchronous },
		Help:    "With full, accepted orders survive a power loss. With normal, the last ones may be lost.",
	},
	{
		Key:     "drain_timeout",
		Flag:    "drain-timeout",
		Arg:     "DURATION",
		Type:    Duration,
		Min:     "1ms",
		Max:     "10m",
		Default: "5s",
		Field:   func(c *Config) any { return &c.DrainTimeout },
		Help:    "Time limit for each step of a graceful shutdown. The application of `outlog run` has it only if you set it.",
	},
	{
		Key:   "standby",
		Flag:  "standby",
		Type:  Bool,
		Field: func(c *Config) any { return &c.Standby },
		Help:  "Wait while another process owns the data directory, and take over when it exits.",
	},
	{
		Key:     "on_damage",
		Flag:    "on-damage",
		Arg:     "ACTION",
		Only:    Run,
		Type:    Choice,
		Values:  []string{"wait", "recover"},
		Default: "wait",
		Field:   func(c *Config) any { return &c.OnDamage },
		Help:    "With recover, a damaged log is set aside, and outlog continues from the application's rows and sends an alarm.",
	},
	{
		Key:   "allow_network_fs",
		Flag:  "allow-network-fs",
		Type:  Bool,
		Field: func(c *Config) any { return &c.AllowNetworkFS },
		Help:  "Allow files on a network file system.",
	},
	{
		Key:   "external_checkpoint",
		Flag:  "external-checkpoint",
		Type:  Bool,
		Field: func(c *Config) any { return &c.ExternalCheckpoint },
		Help:  "Leave checkpoints of the log's database to another program, such as Litestream.",
	},
	{
		Key:     "log_format",
		Flag:    "log-format",
		Arg:     "FORMAT",
		Shared:  true,
		Type:    Choice,
		Values:  []string{"auto", "text", "json"},
		Default: "auto",
		Field:   func(c *Config) any { return &c.LogFormat },
		Help:    "Format of log lines. With auto it is text on a terminal and JSON elsewhere.",
	},
	{
		Key:     "log_level",
		Flag:    "log-level",
		Arg:     "LEVEL",
		Shared:  true,
		Default: "info",
		Field:   func(c *Config) any { return &c.LogLevel },
		Help:    "Lowest level that is logged: debug, info, warn or error.",
	},
}

// natsTable has the settings of the NATS stream and of fleets.
var natsTable = []Row{
	// The NATS stream. The flags for credentials also apply to upstream and collect; see
	// shareCredentials.
	{
		Key:    "nats.url",
		Flag:   "nats-url",
		Arg:    "URL",
		Shared: true,
		Type:   Servers,
		Field:  func(c *Config) any { return &c.NATS.URL },
		Help:   "NATS servers to use instead of the embedded one, separated by commas.",
	},
	{
		Key:   "nats.listen",
		Flag:  "nats-listen",
		Arg:   "HOST:PORT",
		Field: func(c *Config) any { return &c.NATS.Listen },
		Help:  "Let NATS clients read the stream at this address, as user outlog with the NATS token. Outside loopback it requires a certificate and key.",
	},
	{
		Key:   "nats.replicas",
		Flag:  "nats-replicas",
		Arg:   "N",
		Type:  Int,
		Min:   "0",
		Max:   "5",
		Field: func(c *Config) any { return &c.NATS.Replicas },
		Help:  "Number of servers in the cluster that store the stream. By default an existing stream keeps its replicas, and a new one has 1.",
	},
	{
		Key:     "nats.subject",
		Flag:    "nats-subject",
		Arg:     "PREFIX",
		Default: "outlog",
		Field:   func(c *Config) any { return &c.NATS.Subject },
		Help:    "Prefix of every subject.",
	},
	{
		Key:   "nats.name",
		Flag:  "nats-name",
		Arg:   "NAME",
		Field: func(c *Config) any { return &c.NATS.Name },
		Help:  "Name the stream `OUTLOG_<name>` instead of after the log's id. External servers then reply to `_INBOX_<name>`.",
	},
	{
		Key:    "nats.creds",
		Flag:   "nats-creds",
		Arg:    "FILE",
		Shared: true,
		Type:   File,
		Field:  func(c *Config) any { return &c.NATS.Creds },
		Help:   "Credentials file for the NATS servers.",
	},
	{
		Key:   "nats.token",
		Flag:  "nats-token",
		Arg:   "TOKEN",
		Type:  Secret,
		Field: func(c *Config) any { return &c.NATS.Token },
		Help:  "Token for the NATS servers, or for clients of the embedded one (16 to 72 characters).",
	},
	{
		Key:   "nats.ca",
		Flag:  "nats-ca",
		Arg:   "FILE",
		Type:  File,
		Field: func(c *Config) any { return &c.NATS.CA },
		Help:  "CA certificates that verify the NATS servers, or clients of the embedded one.",
	},
	{
		Key:   "nats.cert",
		Flag:  "nats-cert",
		Arg:   "FILE",
		Type:  File,
		Field: func(c *Config) any { return &c.NATS.Cert },
		Help:  "Certificate to present to the NATS servers, or to clients of the embedded one.",
	},
	{
		Key:   "nats.key",
		Flag:  "nats-key",
		Arg:   "FILE",
		Type:  File,
		Field: func(c *Config) any { return &c.NATS.Key },
		Help:  "Private key of that certificate.",
	},

	// A site of a fleet.
	{
		Key:      "join",
		Flag:     "join",
		Arg:      "TOKEN",
		Type:     Secret,
		Indirect: true,
		Field:    func(c *Config) any { return &c.Join },
		Help:     "Token from outlog sites add, such as file:shop-042.token. It makes this a site of that headquarters, which receives every event of this log.",
	},
	{
		Key:    "upstream.site",
		Flag:   "site",
		Arg:    "NAME",
		Shared: true,
		Field:  func(c *Config) any { return &c.Site },
		Help:   "Name of this site at headquarters, which receives every event of this log.",
	},
	{
		Key:    "upstream.url",
		Flag:   "upstream",
		Arg:    "URL",
		Shared: true,
		Type:   Servers,
		Field:  func(c *Config) any { return &c.Upstream.URL },
		Help:   "NATS servers through which headquarters is reached, separated by commas. They do not need JetStream.",
	},
	{
		Key:   "upstream.creds",
		Type:  File,
		Field: func(c *Config) any { return &c.Upstream.Creds },
		Help:  "Credentials file for these servers.",
	},
	{
		Key:   "upstream.token",
		Type:  Secret,
		Field: func(c *Config) any { return &c.Upstream.Token },
		Help:  "Token for these servers.",
	},
	{
		Key:   "upstream.ca",
		Type:  File,
		Field: func(c *Config) any { return &c.Upstream.CA },
		Help:  "CA certificates that verify these servers.",
	},
	{
		Key:   "upstream.cert",
		Type:  File,
		Field: func(c *Config) any { return &c.Upstream.Cert },
		Help:  "Certificate to present to these servers.",
	},
	{
		Key:   "upstream.key",
		Type:  File,
		Field: func(c *Config) any { return &c.Upstream.Key },
		Help:  "Private key of that certificate.",
	},

	// Headquarters of a fleet.
	{
		Key:   "hub",
		Flag:  "hub",
		Arg:   "ADDR",
		Only:  Run,
		Field: func(c *Config) any { return &c.Hub },
		Help:  "Run as headquarters, with a hub for sites on this address, such as :8443. With ws://127.0.0.1:8080 the hub has no TLS, for a proxy that ends it.",
	},
	{
		Key:       "silent_after",
		Flag:      "silent-after",
		Arg:       "DURATION",
		Only:      Run,
		Type:      Duration,
		Min:       "1s",
		Otherwise: "never",
		Field:     func(c *Config) any { return &c.SilentAfter },
		Help:      "At headquarters, warn when a site has sent nothing for this long, such as 2d, or says that it produces no events. An idle site sends a request every minute.",
	},
	{
		Flag:  "collect",
		Only:  Run,
		Type:  Bool,
		Field: func(c *Config) any { return &c.Collects },
		Help:  "Run as headquarters: collect the events of all sites through --hub, or from the servers at --nats-url.",
	},
	{
		Key:   "collect.url",
		Only:  Run,
		Type:  Servers,
		Field: func(c *Config) any { return &c.Collect.URL },
		Help:  "NATS servers through which sites reach this headquarters, separated by commas. They do not need JetStream.",
	},
	{
		Key:     "collect.subject",
		Only:    Run,
		Default: "up.*",
		Field:   func(c *Config) any { return &c.CollectSubject },
		Help:    "Subjects that sites publish to, separated by commas. The last token is the site's name.",
	},
	{
		Key:     "collect.ids",
		Flag:    "collect-ids",
		Arg:     "HOW",
		Only:    Run,
		Type:    Choice,
		Values:  []string{"site", "keep"},
		Default: "site",
		Field:   func(c *Config) any { return &c.CollectIDs },
		Help:    "Aggregate ids at headquarters. With site, order 42 of shop-1 becomes shop-1/42. Use keep if ids are unique across all sites.",
	},
	{
		Key:   "collect.creds",
		Only:  Run,
		Type:  File,
		Field: func(c *Config) any { return &c.Collect.Creds },
		Help:  "Credentials file for these servers.",
	},
	{
		Key:   "collect.token",
		Only:  Run,
		Type:  Secret,
		Field: func(c *Config) any { return &c.Collect.Token },
		Help:  "Token for these servers.",
	},
	{
		Key:   "collect.ca",
		Only:  Run,
		Type:  File,
		Field: func(c *Config) any { return &c.Collect.CA },
		Help:  "CA certificates that verify these servers.",
	},
	{
		Key:   "collect.cert",
		Only:  Run,
		Type:  File,
		Field: func(c *Config) any { return &c.Collect.Cert },
		Help:  "Certificate to present to these servers.",
	},
	{
		Key:   "collect.key",
		Only:  Run,
		Type:  File,
		Field: func(c *Config) any { return &c.Collect.Key },
		Help:  "Private key of that certificate.",
	},
}
