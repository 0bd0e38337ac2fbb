package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"outlog/internal/platform"
	runner "outlog/internal/run"
	"outlog/node"
)

// runCmd is a node beside an application that is not written in Go.
type runCmd struct {
	configFile
	DB      []string `name:"db" placeholder:"FILE" help:"SQLite file of the application, for a first try without a configuration."`
	Webhook string   `placeholder:"URL" help:"Post its events here."`
	Dir     string   `predictor:"dir" placeholder:"DIR" help:"Data directory (that of the configuration; else beside the database: app.db.outlog)."`
	fleetFlags
	From string `enum:",beginning,now" default:"" placeholder:"WHERE" help:"Where to begin in a table whose rows are not known yet: beginning or now."`
	HTTP string `name:"http" placeholder:"HOST:PORT" help:"Listen here instead of where the configuration says; port 0 picks a free one (127.0.0.1:7117)."`
	notifyFlag
	tokenFlag
	logFlags
}

// notifyFlag names the recipient of a node's health notifications.
type notifyFlag struct {
	Notify string `placeholder:"URL|COMMAND" help:"Tell this webhook or command when the health changes, and when all is well again."`
}

// configFile is the flag of the commands that read outlog.yaml.
type configFile struct {
	File string `placeholder:"FILE" help:"Configuration (./outlog.yaml)."`
}

// installedConfig is the configuration of the service that the packages for Linux install.
var installedConfig = "/etc/outlog.yaml"

var errNoConfiguration = fmt.Errorf("there is no %s here; --file names another, and `outlog run --help` shows a first try without one", runner.FileName)

// readInstalled is read, but uses the installed service's configuration where there is no
// other.
func (f configFile) readInstalled() (*runner.Config, error) {
	config, err := f.read()
	if errors.Is(err, errNoConfiguration) {
		if installed, err := runner.Read(installedConfig); !errors.Is(err, fs.ErrNotExist) {
			return installed, err
		}
	}
	return config, err
}

// read reads the configuration. Errors: errNoConfiguration, or what is wrong with it.
func (f configFile) read() (*runner.Config, error) {
	c, err := runner.Read(cmp.Or(f.File, runner.FileName))
	switch {
	case f.File == "" && notHere(err):
		err = errNoConfiguration
	case errors.Is(err, fs.ErrNotExist):
		err = fmt.Errorf("%w; --file names the configuration, which is %s by default", err, runner.FileName)
	}
	return c, err
}

// config returns the configuration from the file or the command line, with the flags applied.
func (c *runCmd) config() (*runner.Config, error) {
	var config *runner.Config
	var err error
	flags := c.flags()
	flags.Databases, flags.Dir, flags.Webhook = c.DB, c.Dir, c.Webhook
	byFlags := len(c.DB) > 0 || c.Webhook != "" || c.Site != "" || c.Upstream != "" || c.Collect
	switch {
	case c.NATSURL != "" && !c.Collect:
		return nil, errors.New("--nats-url needs --collect; a site names its servers with --upstream, and a stream on other servers is nats.url in outlog.yaml")
	case c.NATSCreds != "" && !c.Collect && c.Upstream == "":
		return nil, errors.New("--nats-creds needs --collect or --upstream; in outlog.yaml it is creds, beside url")
	case byFlags && c.File != "":
		return nil, errors.New("--db, --webhook, --site, --upstream and --collect are for a start without a configuration; leave --file out, or write them into it")
	case byFlags:
		config, err = runner.FromFlags(flags)
	default:
		config, err = c.read()
		if errors.Is(err, errNoConfiguration) && c.Dir != "" {
			config, err = runner.FromFlags(flags)
		}
	}
	if err != nil {
		return nil, err
	}
	config.Dir = cmp.Or(c.Dir, config.Dir)
	config.Notify = cmp.Or(c.Notify, config.Notify)
	return config, config.Listen(c.HTTP, c.Token)
}

// Run delivers until the first signal, then stops gracefully.
func (c *runCmd) Run(ctx context.Context, out output) error {
	defer keepSmall()()
	logger := c.logger(out.Err)
	config, err := c.config()
	if err != nil {
		return err
	}
	if err := mayRun(ctx, config.Dir); err != nil {
		return err
	}
	if config.Streams() {
		collectEarly()
	}
	provider, stopTracing, err := startTracing(ctx, logger.With(component, "tracing"), runner.StopTime)
	if err != nil {
		return err
	}
	defer stopTracing()
	r, err := runner.Open(ctx, config, runner.Options{From: c.From, Logger: logger, TracerProvider: provider})
	if err != nil {
		return err
	}
	log := logger.With(component, "run")
	stopReloads := func() {}
	err = r.Run(ctx, func(address string) error {
		stopReloads = c.reload(ctx, r, log)
		return announce(ctx, out, log, address, config.Dir)
	})
	stopReloads()
	return errors.Join(err, r.Close())
}

// mayRun refuses a log that the order service works on: it would begin to deliver its
// events.
func mayRun(ctx context.Context, dir string) error {
	db, err := dataDir{dir}.openReader(ctx)
	if err != nil {
		return nil // the node reports this error more precisely
	}
	defer db.Close()
	if _, held, _ := platform.OwnerOf(db.Path()); held {
		return nil // likewise for errors about the owner
	}
	checks, err := applicationChecks(ctx, db)
	if err == nil && checks != nil {
		err = fmt.Errorf("the log in %s is the order service's: `outlog serve` runs it; --dir names another directory", dir)
	}
	return err
}

// reload reads the configuration again at each SIGHUP. The returned function stops it.
func (c *runCmd) reload(ctx context.Context, r *runner.Runner, log *slog.Logger) func() {
	asked := make(chan os.Signal, 1)
	signal.Notify(asked, syscall.SIGHUP) // Windows never sends it
	done := make(chan struct{})
	go func() {
		defer close(done)
		for range asked {
			notify(log, stateReloading)
			if err := r.Reload(ctx, c.config); err != nil {
				log.Error("configuration not changed", "error", err)
			}
			notify(log, stateReady)
		}
	}()
	return func() {
		signal.Stop(asked)
		close(asked)
		<-done
	}
}

// dirHere is the data directory that the configuration in this directory names. Without a
// configuration it is the one beside a database here, if there is a single one. "": neither.
func dirHere() string {
	dir, err := runner.FindDir(runner.FileName)
	if err == nil && isLog(dir) {
		return dir
	}
	if !errors.Is(err, fs.ErrNotExist) || isLog(usualDir) {
		return ""
	}
	if dirs := logsHere(); len(dirs) == 1 {
		return dirs[0]
	}
	return ""
}

// dirInstalled is the data directory of the installed service, or "". If this user cannot
// access it, the command reports that.
func dirInstalled() string {
	dir, err := runner.FindDir(installedConfig)
	if err == nil {
		_, err = os.Stat(node.DatabasePath(dir))
	}
	if errors.Is(err, fs.ErrPermission) || err == nil {
		return dir
	}
	return ""
}
