package run

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"outlog/broker"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/base/web"
	"outlog/internal/deliver/jq"
	"outlog/internal/fleet"
	"outlog/internal/fleet/headquarters"
	"outlog/internal/fleet/uplink"
	"outlog/internal/maintenance/replica"
	"outlog/internal/run/alarms"
	"outlog/internal/run/settings"
)

// FileName is the configuration file that is read by default.
const FileName = "outlog.yaml"

// Config holds the settings of `outlog run`. Package settings checks each setting alone; this
// file checks them against each other.
type Config struct {
	*settings.Config
	recoveryAtLoad recoveryRecord // The recovery record at the time when the settings were read.
}

// Read returns the settings of a configuration file, or an error.
func Read(path string) (*Config, error) {
	c, err := Load(settings.Input{File: path})
	if err != nil {
		return nil, err
	}
	return c, nil
}

// Load reads the settings of `outlog run`, and checks them against each other. Like settings.Load,
// it may return both an error and a Config that has the valid settings.
func Load(input settings.Input) (*Config, error) {
	input.Service = settings.Run
	loaded, err := settings.Load(input)
	if loaded == nil {
		return nil, err
	}

	config := &Config{Config: loaded}
	errs := append([]error{err}, config.crossCheck(settings.Errors(err))...)

	config.applyRecoveryChoice()
	config.lintFilters()
	config.warnOfFormerLogs()
	if input.ServiceOverrides != nil {
		config.warnOfMissingConfigFile()
	}
	return config, errors.Join(errs...)
}

// crossCheck checks the settings against each other, and fills in the values that follow from them.
// It skips each check that depends on a setting that is already known to be invalid.
func (c *Config) crossCheck(invalid []*settings.Error) (errs []error) {
	checks := []struct {
		keys []string // The top-level keys that the check depends on.
		run  func() error
	}{
		{[]string{"database", "dir"}, c.resolveDataDir},
		{[]string{"database", "capture"}, c.resolveCaptureFiles},
		{[]string{"http", "token", "read_token", "post_token"}, c.checkAccess},
		{[]string{"retention_bytes", "max_disk"}, c.checkDisk},
		{[]string{"archive"}, c.checkArchive},
		{[]string{"backups", "database", "dir"}, c.checkBackups},
		{[]string{"nats"}, c.checkStream},
		{[]string{"upstream", "join"}, c.checkSite},
		{[]string{"collect", "hub"}, c.checkHeadquarters},
		{[]string{"on_damage", "database", "capture"}, c.checkOnDamage},
		{[]string{"replica", "database"}, c.checkReplica},
		{[]string{"replica", "hold_deliveries", "database"}, c.checkHeldDeliveries},
		{[]string{"schedules", "deliver"}, c.LinkSchedules},
	}

	for _, check := range checks {
		dependsOnInvalidKey := slices.ContainsFunc(invalid, func(e *settings.Error) bool {
			topLevelKey, _, _ := strings.Cut(e.Key, ".")
			return slices.Contains(check.keys, topLevelKey)
		})
		if !dependsOnInvalidKey {
			errs = append(errs, check.run())
		}
	}
	return errs
}

// warnf adds a warning about the setting with the given key.
func (c *Config) warnf(key, format string, args ...any) {
	c.Warnings = append(c.Warnings, c.Errorf(key, format, args...).Error())
}

// FindDir returns the data directory of a configuration file, and ignores the rest of the file.
func FindDir(path string) (string, error) {
	if path == "" {
		return "", fs.ErrNotExist
	}
	return loadDataDir(settings.Input{File: path})
}

// FindDirWithEnv is like FindDir, but lets environment variables override the file, as they do at a
// start. path may be empty.
func FindDirWithEnv(path string) (string, error) {
	return loadDataDir(settings.Input{File: path, WithVariables: true})
}

// loadDataDir returns the data directory that follows from the settings `database` and `dir`. If
// `dir` could be read, an error in the rest of the input does not hide it.
func loadDataDir(input settings.Input) (string, error) {
	input.Service = settings.Run
	input.OnlyKeys = []string{"database", "dir"}
	loaded, err := settings.Load(input)
	if err != nil {
		hasDir := loaded != nil && loaded.Dir != ""
		if !hasDir {
			return "", err
		}
	}

	c := &Config{Config: loaded}
	err = c.resolveDataDir()
	return c.Dir, err
}

// HasStream reports whether the service publishes a NATS stream for other programs. Targets do not
// need a stream, because they can read the log directly.
func (c *Config) HasStream() bool { return c.IsSet("nats") }

// pageBytes returns the SQLite page size for a new log.
//
// Small pages reduce disk writes: an event changes a few hundred bytes on each of about ten pages,
// and each page is written whole. Captured tables need larger pages. With small pages, the copy of
// a table with 500-byte rows would be twice as large, and each scan would take 50% longer.
func (c *Config) pageBytes() int {
	if len(c.Capture) > 0 {
		return 4096
	}
	return 1024
}

// isFromPipe reports whether the configuration file can be read only once.
func (c *Config) isFromPipe() bool {
	info, err := os.Stat(c.File)
	if err != nil {
		return false
	}
	return !info.Mode().IsRegular()
}

// ReadAgain calls read to get the settings for another start of the service in the same process. A
// pipe cannot be read twice, so in that case it returns c, updated with any --from that `outlog
// recover` has chosen since.
func (c *Config) ReadAgain(read func() (*Config, error)) (*Config, error) {
	if !c.isFromPipe() {
		return read()
	}
	c.applyRecoveryChoice()
	return c, nil
}

// resolveDataDir checks the settings `database` and `dir`. If `dir` is not set, it derives the data
// directory from the application's files.
func (c *Config) resolveDataDir() error {
	if err := c.resolvePattern(); err != nil {
		return err
	}

	var errs []error
	listed := map[string]bool{}
	for i, path := range c.Databases {
		file := realPath(path)
		if listed[file] {
			errs = append(errs, c.Errorf("database", "item %d of the list is the same file as an earlier one", i+1))
		}
		listed[file] = true
	}

	switch {
	case c.Dir != "":
		if isNonDirectory(c.Dir) {
			errs = append(errs, c.Errorf("dir",
				"%s is not a directory; name the application's file with --db or the key database", c.Dir))
		}
	case len(c.Databases) > 0:
		errs = append(errs, c.useDefaultDataDir())
	case c.File == "":
		errs = append(errs, c.Errorf("database",
			"name the application's SQLite file, or use --dir for a log without one"))
	default:
		errs = append(errs, c.Errorf("database",
			"name the application's SQLite file (database: app.db), or a directory for a log without one (dir: events)"))
	}
	return errors.Join(errs...)
}

// useDefaultDataDir sets Dir to the directory that is named after one of the application's files.
// If the choice is ambiguous, it sets Dir anyway, and returns an error.
func (c *Config) useDefaultDataDir() error {
	var err error
	c.Dir, err = defaultDataDir(c.Databases)

	// Shorten the path for messages, unless it contains a variable's value. Shortening could cut
	// that value in two, and Redact would no longer recognize and hide it.
	containsVariable := c.Redact(c.Dir) != c.Dir
	if !containsVariable {
		c.Dir = relativePath(c.Dir)
	}

	c.warnOfSymlinks()
	if len(c.Databases) > 1 {
		c.warnf("database", "the data directory is named after one of these files, "+
			"so removing that file from the list begins an empty log; set dir to the directory to keep")
	}

	if err != nil {
		return c.Errorf("database", "%v", err)
	}
	return nil
}

// isNonDirectory reports whether a path exists, and is something other than a directory.
func isNonDirectory(path string) bool {
	info, err := os.Stat(path)
	if err != nil {
		return false
	}
	return !info.IsDir()
}

// checkAccess checks the HTTP server's address, public host name and tokens.
func (c *Config) checkAccess() error {
	access := c.Access
	if strings.ContainsAny(access.PublicHost, "/ ,") {
		return c.Errorf("public_host",
			"invalid host name %q; write the name alone, such as shop.example.com", access.PublicHost)
	}

	tokens := map[string]string{"token": access.Token, "read_token": access.ReadToken, "post_token": c.PostToken}
	for key, token := range tokens {
		// The default address is always valid, so this checks only the token.
		if web.CheckListen(settings.DefaultHTTP, token) != nil {
			return c.Errorf(key, "the token cannot be sent in a header; use printable ASCII without spaces")
		}
	}

	if err := web.CheckListen(access.Addr, access.Token); err != nil {
		return c.Errorf("http", "%v", err)
	}
	if access.ReadToken != "" && access.Token == "" {
		return c.Errorf("read_token", "without token, every client may make changes; set token, too")
	}
	return nil
}

// checkDisk checks that the retention settings fit each other and max_disk.
func (c *Config) checkDisk() error {
	if c.MaxDisk != 0 && c.RetentionBytes > c.MaxDisk {
		return c.Errorf("retention_bytes",
			"must not be larger than max_disk, or events would be refused before any is deleted")
	}

	mayFillBeforePruning := c.MaxDisk != 0 && c.Retention == 0 && c.RetentionBytes > c.MaxDisk/2
	if mayFillBeforePruning {
		c.warnf("retention_bytes", "events can take twice their size on the disk, "+
			"so max_disk may stop the import before any is deleted; set this to a third of max_disk")
	}

	neverPrunes := c.Retention == 0 && c.RetentionBytes == 0
	if c.Forget > 0 && neverPrunes {
		c.warnf("forget", "only the records of pruned events are forgotten, and no setting prunes events; "+
			"set retention or retention_bytes too")
	}
	return nil
}

func (c *Config) checkArchive() error {
	if isNonDirectory(c.Archive) {
		return c.Errorf("archive", "%s is not a directory; name the directory for the archive's files", c.Archive)
	}
	return nil
}

// checkReplica refuses an invalid address, and files that would have one name in the replica.
func (c *Config) checkReplica() error {
	if c.Replica.URL == "" {
		return nil
	}
	if _, err := replica.ParseAddress(c.Replica.URL); err != nil {
		return c.Errorf("replica", "%v", err)
	}
	if err := replica.CheckNames(c.Files()); err != nil {
		return c.Errorf("replica", "%v", err)
	}
	return nil
}

// checkHeldDeliveries decides whether deliveries are held for the replica, and refuses to hold them where it cannot.
func (c *Config) checkHeldDeliveries() error {
	const key = "hold_deliveries"
	if c.HoldDeliveries == nil {
		c.Replica.NoHold = c.Replica.URL != "" && c.Pattern != nil
		return nil
	}
	if !*c.HoldDeliveries {
		c.Replica.NoHold = true
		return nil
	}

	if c.Replica.URL == "" {
		return c.Errorf(key, "there is no replica to wait for; set replica too")
	}
	if c.Pattern != nil {
		return c.Errorf(key, "deliveries cannot be held with tenants, because their files are not replicated; "+
			"remove this setting, or list each file in database")
	}
	return nil
}

// checkStream checks the settings of the stream as the broker does at a start.
func (c *Config) checkStream() error {
	// broker.New does no I/O, so placeholders suffice for the directory and the log id.
	if _, err := broker.New(broker.Options{Dir: "jetstream", LogID: "log", NATS: c.NATS}); err != nil {
		return c.Errorf("nats", "%v", err)
	}
	return nil
}

// checkSite checks the settings with which a site connects to headquarters, if there are any.
func (c *Config) checkSite() error {
	if c.IsSet("join") {
		return c.checkJoin()
	}
	if !c.IsSet("upstream") {
		return nil
	}

	if err := c.checkHubConnection("upstream", "--upstream", c.Upstream); err != nil {
		return err
	}
	if !fleet.SitePattern.MatchString(c.Site) {
		return c.Errorf("upstream.site", "%q: %v", c.Site, fleet.ErrSite)
	}
	return nil
}

// checkJoin checks a site's join token and the settings that may accompany it. It takes the site's
// name from the token.
func (c *Config) checkJoin() error {
	if c.Join == settings.HiddenSecret {
		return nil // Another command is reading the recorded settings of a running site.
	}
	token, err := fleet.ParseToken(c.Join)
	if err != nil {
		return c.Errorf("join", "%v; for a file, write file:PATH", err)
	}

	upstream := c.Upstream
	switch {
	case c.Site != "" && c.Site != token.Site:
		return c.Errorf("upstream.site",
			"the token is for %s; remove this setting, or get a token for %s", token.Site, human.Printable(c.Site))
	case upstream.Creds != "" || upstream.Token != "":
		return c.Errorf("join", "the token is the site's login; remove creds and token from upstream")
	case upstream.URL != "" && fleet.CheckURL(upstream.URL) != nil:
		return c.Errorf("upstream.url",
			"with a token this can only be the hub's new address, such as wss://hq.example:8443; otherwise remove it")
	}

	c.Site = token.Site
	return nil
}

// checkHeadquarters checks the settings for collecting events from sites. It also fills in
// CollectSubjects and KeepIDs.
func (c *Config) checkHeadquarters() error {
	isHeadquarters := c.Collects || c.Hub != ""
	if !isHeadquarters {
		if c.SilentAfter > 0 {
			return c.Errorf("silent_after", "only a headquarters has sites; remove this setting, or add hub or collect")
		}
		return nil
	}

	if c.SilentAfter > 0 && c.SilentAfter < headquarters.SilentAfter {
		c.warnf("silent_after", "an idle site sends a request only once a minute, so less than 3min causes false alarms")
	}
	if c.Hub != "" {
		if _, err := headquarters.ParseHub(c.Hub); err != nil {
			return c.Errorf("hub", "%v", err)
		}
	}

	for subject := range strings.SplitSeq(c.CollectSubject, ",") {
		subject = strings.TrimSpace(subject)
		if !fleet.SubjectPattern.MatchString(subject) {
			return c.Errorf("collect.subject",
				"%q does not end in .* or a site's name; the default is %s.*", subject, fleet.Subject)
		}
		c.CollectSubjects = append(c.CollectSubjects, subject)
	}
	c.KeepIDs = c.CollectIDs == "keep"

	switch {
	case c.Collect != (broker.NATS{}):
		return c.checkHubConnection("collect", "--nats-url", c.Collect)
	case c.Hub != "":
		return nil // The built-in hub needs no external servers.
	default:
		return c.Errorf("collect", "the NATS servers are missing; "+
			"run a hub here with --hub :8443, or name external servers with url (--nats-url)")
	}
}

// checkHubConnection checks the settings for connecting to the NATS servers between sites and
// headquarters. It does not connect. key and flag name the setting in errors.
func (c *Config) checkHubConnection(key, flag string, servers broker.NATS) error {
	if servers.URL == "" {
		return c.Errorf(key, "the NATS servers are missing; set url (%s) to nats://host:port or tls://host:port", flag)
	}
	if _, err := uplink.NewLine(servers, key, nil); err != nil {
		return c.Errorf(key, "%v", err)
	}
	return nil
}

// realPath returns the absolute form of a path, with symbolic links resolved.
func realPath(path string) string { return platform.Resolve(platform.Absolute(path)) }

// relativePath shortens a path for messages. A path below the working directory becomes relative,
// and any other path is returned unchanged.
func relativePath(path string) string {
	workDir, err := os.Getwd()
	if err != nil {
		return path
	}
	isRoot := workDir == filepath.Dir(workDir)
	if isRoot {
		return path // A system service runs in /, but its messages are read in other directories.
	}

	relative, err := filepath.Rel(platform.Resolve(workDir), path)
	if err != nil {
		return path
	}
	if !filepath.IsLocal(relative) {
		return path
	}
	return relative
}

// lintFilters warns of likely mistakes in each target's `when`, and in `notify_when`. It also runs
// `notify_when` on sample notifications, which is possible without a log.
func (c *Config) lintFilters() {
	for _, target := range c.Targets {
		c.lintWhen("deliver."+target.Name+".when", target.When)
	}

	// The samples are only tried if lintWhen finds nothing, so that one mistake gets one warning.
	warningsBefore := len(c.Warnings)
	c.lintWhen("notify_when", c.NotifyWhen)
	hasWarned := len(c.Warnings) > warningsBefore
	if c.NotifyWhen == "" || hasWarned {
		return
	}

	if warning := alarms.LintWhen(c.Config); warning != "" {
		c.warnf("notify_when", "%s", warning)
	}
}

// lintWhen warns if a jq expression has an assignment or a constant where its author probably meant
// a comparison.
func (c *Config) lintWhen(key, expression string) {
	if operator := jq.FindAssignment(expression); operator != "" {
		c.warnf(key, "%s is an assignment, which tests nothing; "+
			"to compare, write ==, !=, <= or >=", operator)
	}

	if jq.IsConstant(expression) {
		c.warnf(key,
			"it is a constant, which says nothing about an event; write a comparison, and remove any second pair of quotes around it")
	} else if operator := jq.FindConstantOperand(expression); operator != "" {
		c.warnf(key, `an operand of %[1]s is a constant, which tests nothing; `+
			`write a whole comparison on each side, as in .a == "x" %[1]s .b == "y"`, operator)
	}
}
