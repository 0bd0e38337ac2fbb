package cli

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"outlog/internal/base/private"
	"outlog/internal/base/retry"
	"outlog/internal/cli/terminal"
	"outlog/internal/maintenance/health"
	runner "outlog/internal/service/run"
	"outlog/internal/service/status"
	"outlog/store"
)

type statusCmd struct {
	dataDir
	jsonFlag
	tokenFlag
	Watch    bool           `short:"w" help:"Refresh the status, with a trend, until interrupted."`
	Interval time.Duration  `default:"1s" placeholder:"DURATION" help:"How often --watch refreshes (${default})."`
	config   *runner.Config // It is nil if the settings are not known.
	Check    bool           `help:"For Nagios and similar monitors: print one line, and exit with 0 (OK), 1 (warning), 2 (critical, not running or not answering) or 3 (unknown)."`
}

// Validate refuses invalid watch flags.
func (c *statusCmd) Validate() error {
	if c.Interval < 100*time.Millisecond {
		return errors.New("--interval must be at least 100ms")
	}
	return nil
}

// statusDocument is a status as this command prints it.
type statusDocument struct {
	status.Document
	before *statusDocument // The status that --watch showed last, or nil.
	config *runner.Config  // It is nil if the settings are not known.
}

// Run prints the status, once or repeatedly.
func (c *statusCmd) Run(ctx context.Context, out output, config *runner.Config) error {
	c.config = config
	db, err := c.log().OpenReader(ctx)
	if err != nil {
		return c.reportUnopened(ctx, out, err)
	}
	defer db.Close()

	if c.Check {
		return c.check(ctx, db, out.Out)
	}
	w, screen := out.Out, terminal.NewScreen(out.Out)
	if screen != nil && c.Watch && !c.JSON {
		w = screen
	}
	var before *statusDocument
	for {
		d, err := c.read(ctx, db)
		if err == nil {
			err = d.AddRecent(ctx, private.Reader(db))
		}
		if err == nil {
			d.before, before = before, &d
			err = c.write(w, d, func(w io.Writer) error { return d.withoutVariables(config).print(w) })
		}
		if err == nil && w == io.Writer(screen) {
			err = screen.Show()
		}
		if !c.Watch || (err != nil && ctx.Err() == nil) {
			return err
		}
		if !retry.Sleep(ctx, c.Interval) {
			return nil
		}
		if err := db.Replaced(); err != nil {
			return err
		}
		before.before = nil
	}
}

// reportOpenError reports that the log cannot be opened. If a service is waiting to start in
// that directory, the service's reason is reported instead of err.
func (c *statusCmd) reportUnopened(ctx context.Context, out output, err error) error {
	waiting := runner.WhyWaiting(cmp.Or(c.log().Options().Dir, c.Dir)) // A file may be in the directory's place.
	isWaiting := waiting != nil && waiting.Level() == health.Critical
	switch {
	case isWaiting && c.Check:
		return pluginResult(out.Out, exitCritical, waiting.Detail)
	case isWaiting:
		return errors.New(waiting.Detail)
	case c.Check:
		return pluginError(ctx, out.Out, err)
	}
	return err
}

func (c *statusCmd) read(ctx context.Context, db *store.DB) (d statusDocument, err error) {
	d.config = c.config
	if d.Document, err = status.Read(ctx, db, status.Request{Log: c.log(), Token: c.Token, Config: c.config, Plugins: plugins()}); err != nil {
		return d, err
	}

	for i := range d.Health {
		d.Health[i].Advice = inDir(d.Health[i].Advice, d.Dir)
	}
	return d, nil
}

// redacted returns a copy that shows ${NAME} instead of the values of variables. It is only for
// text output: JSON keeps the real paths, because a program may open them.
func (d statusDocument) withoutVariables(config *runner.Config) *statusDocument {
	d.Dir, d.Health = hideVariables(config, d.Dir), slices.Clone(d.Health)
	for i := range d.Health {
		r := &d.Health[i]
		r.Detail, r.Advice = hideVariables(config, r.Detail), hideVariables(config, r.Advice)
	}
	return &d
}
