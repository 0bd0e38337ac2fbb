package run

import (
	"cmp"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/goccy/go-yaml"

	"outlog/broker"
	"outlog/internal/admin"
	"outlog/internal/appfile"
	"outlog/internal/deliver"
	"outlog/internal/platform"
	"outlog/internal/web"
)

// FileName is the configuration file that is read where none is named.
const FileName = "outlog.yaml"

// DefaultHTTP is where a node listens unless told otherwise.
const DefaultHTTP = "127.0.0.1:7117"

// Config is a configuration whose every value has been checked.
type Config struct {
	File      string   // "" if it is from the command line
	Databases []string // of applications
	Table     string
	Columns   map[string]string
	Dir       string // data directory
	Targets   []Target
	NATS      broker.NATS
	Site      string // "" if the node is no site
	Upstream  broker.NATS
	Collect   broker.NATS // with a URL the node is headquarters
	// CollectSubjects and KeepIDs are those of fleet.Options.
	CollectSubjects []string
	KeepIDs         bool

	Retention time.Duration
	MaxDisk   int64
	Access    web.Access // to the HTTP server, and where that listens
	NetworkFS bool       // files may be on a network file system
	Notify    string     // webhook or command that is told of changes of health, "" for none

	document *document
}

// Read reads a configuration file. Relative paths in it start from its directory.
//
// Errors: the operating system's, or one *Error for each thing that is wrong.
func Read(path string) (*Config, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	d, err := parse(path, text, yaml.Strict())
	if err != nil {
		return nil, err
	}
	c := &Config{File: path, document: d}
	return c, c.resolve(d)
}

// Flags are what the command line can say without a file.
type Flags struct {
	Databases      []string
	Dir, Webhook   string
	Site, Upstream string // name, and URL of the NATS servers before headquarters
	Collect        bool   // be headquarters,
	NATS           string // at these NATS servers
	Creds          string // for the NATS servers of either
	IDs            string // of aggregates at headquarters
}

// FromFlags is the configuration for a first try, without a file.
func FromFlags(o Flags) (*Config, error) {
	f := file{Database: o.Databases, Dir: o.Dir}
	if o.Webhook != "" {
		f.Deliver = map[string]target{"webhook": {Webhook: o.Webhook}}
	}
	if o.Site != "" || o.Upstream != "" {
		f.Upstream = upstream{o.Site, Hub{URL: o.Upstream, Creds: o.Creds}}
	}
	if o.Collect {
		f.Collect = collect{Hub: Hub{URL: o.NATS, Creds: o.Creds}, IDs: o.IDs}
	}
	d := &document{file: "command line", values: f, flags: map[string]string{"database": "--db", "dir": "--dir", "deliver.webhook.webhook": "--webhook",
		"upstream": "--upstream", "upstream.url": "--upstream", "upstream.site": "--site", "upstream.creds": "--nats-creds",
		"collect": "--collect", "collect.url": "--nats-url", "collect.ids": "--collect-ids", "collect.creds": "--nats-creds"}}
	c := &Config{document: d}
	return c, c.resolve(d)
}

// FindDir returns the data directory that a configuration file names, without looking
// at the rest of it.
func FindDir(path string) (string, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	d, err := parse(path, text)
	if err != nil {
		return "", err
	}
	c := &Config{File: path}
	return c.Dir, errors.Join(c.resolvePlaces(d)...)
}

// resolve checks the values and finds what they name.
func (c *Config) resolve(d *document) error {
	f := &d.values
	errs := c.resolvePlaces(d)
	fail := func(err error) {
		if err != nil {
			errs = append(errs, err)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(f.Deliver)) {
		t, err := c.target(d, name, f.Deliver[name])
		fail(err)
		c.Targets = append(c.Targets, t)
	}
	if f.Retention != "" {
		var err error
		if c.Retention, err = admin.ParseDuration(f.Retention); err != nil || c.Retention < time.Minute {
			fail(d.at("retention", "%q is not a duration from 1m, such as 12h or 30d", f.Retention))
		}
	}
	if f.MaxDisk != "" {
		n, err := humanize.ParseBytes(f.MaxDisk)
		if c.MaxDisk = int64(n); err != nil || n < 64<<20 || n > 1<<62 {
			fail(d.at("max_disk", "%q is not a size from 64MiB, such as 20GiB", f.MaxDisk))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(f.Columns)) {
		if known := appfile.Columns(); !slices.Contains(known, name) {
			fail(d.at("columns."+name, "unknown column; write outlog's name before the colon: %s", strings.Join(known, ", ")))
		}
	}
	c.NetworkFS = f.NetworkFS
	notify, err := c.value(d, "notify", f.Notify)
	if c.Notify = notify; notify != "" && err == nil {
		if _, wrong := parseRecipient(notify, deliver.Secret{}); wrong != nil {
			err = d.at("notify", "%v", wrong)
		}
	}
	fail(err)
	fail(c.resolveAccess(d))
	fail(c.resolveNATS(d))
	fail(c.resolveFleet(d))
	return errors.Join(errs...)
}

// resolveAccess decides which clients may use the HTTP server.
func (c *Config) resolveAccess(d *document) error {
	f := &d.values
	token, err := c.secret(d, "token", f.Token)
	readToken, readErr := c.secret(d, "read_token", f.ReadToken)
	c.Access = web.Access{Addr: cmp.Or(f.HTTP, DefaultHTTP), Token: token, ReadToken: readToken, PublicHost: f.Public}
	if err := errors.Join(err, readErr); err != nil {
		return err
	}
	if strings.ContainsAny(f.Public, "/ ,") {
		return d.at("public_host", "invalid host name %q; write the name alone, such as shop.example.com", f.Public)
	}
	token = cmp.Or(token, os.Getenv("OUTLOG_TOKEN"))
	if err := web.CheckListen(c.Access.Addr, token); err != nil && f.HTTP != "" {
		return d.at("http", "%v", err)
	}
	if f.ReadToken != "" && token == "" {
		return d.at("read_token", "without token every client may make changes; set token, too")
	}
	if err := web.CheckListen(c.Access.Addr, readToken); readToken != "" && err != nil {
		return d.at("read_token", "%v", err)
	}
	return nil
}

// resolvePlaces finds databases and data directory.
func (c *Config) resolvePlaces(d *document) (errs []error) {
	f := &d.values
	for i, name := range f.Database {
		path := c.path(name)
		if name == "" || slices.ContainsFunc(c.Databases, func(other string) bool { return realPath(other) == realPath(path) }) {
			errs = append(errs, d.at("database", "number %d is empty or there twice", i+1))
		}
		errs = append(errs, c.checkPath(d, "database", name))
		c.Databases = append(c.Databases, path)
	}
	c.Table, c.Columns, c.Dir = f.Table, f.Columns, f.Dir
	switch {
	case c.Dir != "":
		errs = append(errs, c.checkPath(d, "dir", c.Dir))
		c.Dir = c.path(c.Dir)
		if info, err := os.Stat(c.Dir); err == nil && !info.IsDir() {
			errs = append(errs, d.at("dir", "%s is not a directory; --dir names another, and the application's file goes after --db, or as database into %s", f.Dir, FileName))
		}
	case len(c.Databases) > 0:
		dir, err := dataDirOf(c.Databases)
		if c.Dir = near(dir); err != nil {
			errs = append(errs, d.at("database", "%v", err))
		}
	default:
		errs = append(errs, d.at("database", "name the application's SQLite file (database: app.db), or a directory for a log without one (dir: events)"))
	}
	return errs
}

func realPath(path string) string { return platform.Resolve(platform.Absolute(path)) }

// unexpanded matches what a shell or an ORM would expand: URLs, ~, variables and wildcards.
var unexpanded = regexp.MustCompile(`^(\w\w+:|~|(?i:data source)=)|\$[{A-Z]|%\w+%|\*|\?\w+=`)

// checkPath refuses a name that needs expansion, unless a file has exactly that name.
// outlog would wait for such a file for ever.
func (c *Config) checkPath(d *document, key, name string) error {
	if !unexpanded.MatchString(name) || isThere(c.path(name)) {
		return nil
	}
	return d.at(key, "URLs, ~, variables and wildcards are not expanded; write a plain path")
}

func isThere(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// near returns a path relative to the working directory, if it is below it.
func near(path string) string {
	here, err := os.Getwd()
	if err != nil || here == filepath.Dir(here) { // a service runs in /, and its messages are read elsewhere
		return path
	}
	below, err := filepath.Rel(platform.Resolve(here), path)
	if err != nil || !filepath.IsLocal(below) {
		return path
	}
	return below
}

// resolveNATS checks the settings of the stream, as the broker does at a start.
func (c *Config) resolveNATS(d *document) error {
	n := d.values.NATS
	token, err := c.secret(d, "nats.token", n.Token)
	if err != nil {
		return err
	}
	if strings.Contains(n.URL, "@") {
		return d.at("nats.url", "user and password do not belong into the URL; use token or creds")
	}
	c.NATS = broker.NATS{URL: n.URL, Replicas: n.Replicas, Subject: n.Subject, Name: n.Name, Listen: n.Listen, Token: token,
		Creds: c.path(n.Creds), CA: c.path(n.CA), Cert: c.path(n.Cert), Key: c.path(n.Key)}
	if _, err := broker.New(broker.Options{Dir: "jetstream", LogID: "log", NATS: c.NATS}); err != nil { // New does no I/O
		return d.at("nats", "%v", err)
	}
	return filesExist(d, "nats", c.NATS)
}

// filesExist refuses credentials and certificates that are not there. Otherwise the node would
// start, and fail at each connection.
func filesExist(d *document, key string, n broker.NATS) error {
	var errs []error
	for _, f := range [][2]string{{"creds", n.Creds}, {"ca", n.CA}, {"cert", n.Cert}, {"key", n.Key}} {
		if f[1] != "" && !isThere(f[1]) {
			errs = append(errs, d.at(key+"."+f[0], "there is no file %s", f[1]))
		}
	}
	return errors.Join(errs...)
}

// path resolves a path from the configuration file.
func (c *Config) path(name string) string {
	if name == "" || filepath.IsAbs(name) || c.File == "" {
		return name
	}
	return filepath.Join(filepath.Dir(c.File), name)
}

// secret resolves a reference to a secret. The value itself is never in the file,
// which people copy, commit and show to each other.
func (c *Config) secret(d *document, path, reference string) (string, error) {
	kind, name, _ := strings.Cut(reference, ":")
	switch {
	case reference == "":
		return "", nil
	case kind == "env" && name != "":
		value, ok := os.LookupEnv(name)
		if !ok || value == "" {
			return "", d.at(path, "the environment has no %s; set it before outlog starts, or use file:PATH", name)
		}
		return value, nil
	case kind == "file" && name != "":
		text, err := os.ReadFile(c.path(name))
		if err != nil {
			return "", d.at(path, "%v", err)
		}
		if value := strings.TrimSpace(string(text)); value != "" {
			return value, nil
		}
		return "", d.at(path, "%s is empty", name)
	}
	return "", d.at(path, "a secret does not stand in this file; write env:NAME or file:PATH, which say where it is")
}

// Listen changes where the HTTP server listens, and what its clients must send. Empty
// values change nothing.
func (c *Config) Listen(address, token string) error {
	a := &c.Access
	a.Addr, a.Token = cmp.Or(address, a.Addr), cmp.Or(token, a.Token)
	return web.CheckListen(a.Addr, a.Token)
}

// value returns a literal from the file, or resolves a reference.
func (c *Config) value(d *document, path, text string) (string, error) {
	if strings.HasPrefix(text, "env:") || strings.HasPrefix(text, "file:") {
		return c.secret(d, path, text)
	}
	return text, nil
}

// Streams reports whether other programs may read the stream. Without them there is none:
// the targets follow the log.
func (c *Config) Streams() bool { return c.NATS != (broker.NATS{}) }
