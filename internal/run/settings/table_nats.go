package settings

// natsTable has the settings of the NATS stream and of fleets.
var natsTable = []Row{
	// The NATS stream. The flags for credentials also apply to upstream and collect; see
	// shareCredentials.
	{
		Key:            "nats.url",
		Flag:           "nats-url",
		Placeholder:    "URL",
		SharedVariable: true,
		Type:           Servers,
		Field:          func(c *Config) any { return &c.NATS.URL },
		Help:           "NATS servers to use instead of the embedded one, separated by commas.",
	},
	{
		Key:         "nats.listen",
		Flag:        "nats-listen",
		Placeholder: "HOST:PORT",
		Field:       func(c *Config) any { return &c.NATS.Listen },
		Help: "Let NATS clients read the stream at this address, as user outlog with the NATS token. " +
			"Outside loopback it requires a certificate and key.",
	},
	{
		Key:         "nats.replicas",
		Flag:        "nats-replicas",
		Placeholder: "N",
		Type:        Int,
		Min:         "0",
		Max:         "5",
		Field:       func(c *Config) any { return &c.NATS.Replicas },
		Help: "Number of servers in the cluster that store the stream. " +
			"By default an existing stream keeps its replicas, and a new one has 1.",
	},
	{
		Key:         "nats.subject",
		Flag:        "nats-subject",
		Placeholder: "PREFIX",
		Default:     "outlog",
		Field:       func(c *Config) any { return &c.NATS.Subject },
		Help:        "Prefix of every subject.",
	},
	{
		Key:         "nats.name",
		Flag:        "nats-name",
		Placeholder: "NAME",
		Field:       func(c *Config) any { return &c.NATS.Name },
		Help: "Name the stream `OUTLOG_<name>` instead of after the log's id. " +
			"External servers then reply to `_INBOX_<name>`.",
	},
	{
		Key:            "nats.creds",
		Flag:           "nats-creds",
		Placeholder:    "FILE",
		SharedVariable: true,
		Type:           File,
		Field:          func(c *Config) any { return &c.NATS.Creds },
		Help:           "Credentials file for the NATS servers.",
	},
	{
		Key:         "nats.token",
		Flag:        "nats-token",
		Placeholder: "TOKEN",
		Type:        Secret,
		Field:       func(c *Config) any { return &c.NATS.Token },
		Help:        "Token for the NATS servers, or for clients of the embedded one (16 to 72 characters).",
	},
	{
		Key:         "nats.ca",
		Flag:        "nats-ca",
		Placeholder: "FILE",
		Type:        File,
		Field:       func(c *Config) any { return &c.NATS.CA },
		Help:        "CA certificates that verify the NATS servers, or clients of the embedded one.",
	},
	{
		Key:         "nats.cert",
		Flag:        "nats-cert",
		Placeholder: "FILE",
		Type:        File,
		Field:       func(c *Config) any { return &c.NATS.Cert },
		Help:        "Certificate to present to the NATS servers, or to clients of the embedded one.",
	},
	{
		Key:         "nats.key",
		Flag:        "nats-key",
		Placeholder: "FILE",
		Type:        File,
		Field:       func(c *Config) any { return &c.NATS.Key },
		Help:        "Private key of the NATS certificate (nats.cert).",
	},

	// A site of a fleet.
	{
		Key:             "join",
		Flag:            "join",
		Placeholder:     "TOKEN",
		Type:            Secret,
		AllowsReference: true,
		Field:           func(c *Config) any { return &c.Join },
		Help: "Join a fleet with a token from outlog sites add, such as file:shop-042.token. " +
			"This node becomes a site, and uploads every event to headquarters.",
	},
	{
		Key:            "upstream.site",
		Flag:           "site",
		Placeholder:    "NAME",
		SharedVariable: true,
		Field:          func(c *Config) any { return &c.Site },
		Help:           "Name of this site at headquarters, which receives every event of this log.",
	},
	{
		Key:            "upstream.url",
		Flag:           "upstream",
		Placeholder:    "URL",
		SharedVariable: true,
		Type:           Servers,
		Field:          func(c *Config) any { return &c.Upstream.URL },
		Help: "NATS servers through which headquarters is reached, separated by commas. " +
			"They do not need JetStream.",
	},
	{
		Key:   "upstream.creds",
		Type:  File,
		Field: func(c *Config) any { return &c.Upstream.Creds },
		Help:  "Credentials file for the servers in upstream.url.",
	},
	{
		Key:   "upstream.token",
		Type:  Secret,
		Field: func(c *Config) any { return &c.Upstream.Token },
		Help:  "Token for the servers in upstream.url.",
	},
	{
		Key:   "upstream.ca",
		Type:  File,
		Field: func(c *Config) any { return &c.Upstream.CA },
		Help:  "CA certificates that verify the servers in upstream.url.",
	},
	{
		Key:   "upstream.cert",
		Type:  File,
		Field: func(c *Config) any { return &c.Upstream.Cert },
		Help:  "Certificate to present to the servers in upstream.url.",
	},
	{
		Key:   "upstream.key",
		Type:  File,
		Field: func(c *Config) any { return &c.Upstream.Key },
		Help:  "Private key of the NATS certificate (upstream.cert).",
	},

	// Headquarters of a fleet.
	{
		Key:         "hub",
		Flag:        "hub",
		Placeholder: "ADDR",
		Only:        Run,
		Field:       func(c *Config) any { return &c.Hub },
		Help: "Run as headquarters, and accept the connections of sites on this address, such as :8443. " +
			"Behind a proxy that terminates TLS, write ws://127.0.0.1:8080.",
	},
	{
		Key:         "silent_after",
		Flag:        "silent-after",
		Placeholder: "DURATION",
		Only:        Run,
		Type:        Duration,
		Min:         "1s",
		DefaultHelp: "never",
		Field:       func(c *Config) any { return &c.SilentAfter },
		Help: "At headquarters, warn when a site has sent nothing for this long, such as 2d, " +
			"or says that it produces no events. An idle site sends a request every minute.",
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
		Help: "NATS servers through which sites reach this headquarters, separated by commas. " +
			"They do not need JetStream.",
	},
	{
		Key:     "collect.subject",
		Only:    Run,
		Default: "up.*",
		Field:   func(c *Config) any { return &c.CollectSubject },
		Help:    "Subjects that sites publish to, separated by commas. The last token is the site's name.",
	},
	{
		Key:         "collect.ids",
		Flag:        "collect-ids",
		Placeholder: "HOW",
		Only:        Run,
		Type:        Choice,
		Values:      []string{"site", "keep"},
		Default:     "site",
		Field:       func(c *Config) any { return &c.CollectIDs },
		Help: "Aggregate ids at headquarters. With site, order 42 of shop-1 becomes shop-1/42. " +
			"Use keep if ids are unique across all sites.",
	},
	{
		Key:   "collect.creds",
		Only:  Run,
		Type:  File,
		Field: func(c *Config) any { return &c.Collect.Creds },
		Help:  "Credentials file for the servers in collect.url.",
	},
	{
		Key:   "collect.token",
		Only:  Run,
		Type:  Secret,
		Field: func(c *Config) any { return &c.Collect.Token },
		Help:  "Token for the servers in collect.url.",
	},
	{
		Key:   "collect.ca",
		Only:  Run,
		Type:  File,
		Field: func(c *Config) any { return &c.Collect.CA },
		Help:  "CA certificates that verify the servers in collect.url.",
	},
	{
		Key:   "collect.cert",
		Only:  Run,
		Type:  File,
		Field: func(c *Config) any { return &c.Collect.Cert },
		Help:  "Certificate to present to the servers in collect.url.",
	},
	{
		Key:   "collect.key",
		Only:  Run,
		Type:  File,
		Field: func(c *Config) any { return &c.Collect.Key },
		Help:  "Private key of the NATS certificate (collect.cert).",
	},
}
