package cli

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"net/url"
	"slices"
	"time"

	"outlog/internal/admin"
	"outlog/internal/admin/console"
	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/cli/terminal"
	"outlog/internal/service"
	runner "outlog/internal/service/run"
	"outlog/internal/source/captured"
	"outlog/internal/upkeep/health"
	"outlog/internal/upkeep/retention"
	"outlog/store"
)

type statusCmd struct {
	dataDir
	jsonFlag
	tokenFlag
	Watch    bool           `short:"w" help:"Refresh the status, with a trend, until interrupted."`
	Interval time.Duration  `default:"1s" placeholder:"DURATION" help:"How often --watch refreshes (${default})."`
	config   *runner.Config // nil if the settings are not known
	Check    bool           `help:"For Nagios and similar monitors: print one line, and exit with 0 (OK), 1 (degraded), 2 (stalled, not running or not answering) or 3 (unknown)."`
}

// Validate refuses invalid watch flags.
func (c *statusCmd) Validate() error {
	if c.Interval < 100*time.Millisecond {
		return errors.New("--interval must be at least 100ms")
	}
	return nil
}

// statusDocument is the output of status.
type statusDocument struct {
	Dir   string          `json:"dir"`
	Owner *platform.Owner `json:"owner"` // null: no node is running
	// Running is null when no node runs, or it cannot be asked: RunningError.
	Running      *console.Status `json:"running"`
	RunningError string          `json:"running_error,omitempty"`
	admin.Status
	Bytes sizes `json:"bytes"`
	// WAL names the oldest read of the running node.
	WAL store.WAL `json:"wal"`
	// Health lists all problems and warnings, as found by the running node or else by
	// this command. It is left out when there is nothing.
	Health []health.Reason `json:"health,omitempty"`

	deaths int // of its processes, in the last hour
	at     time.Time
	silent bool // a process owns the log and announced an address, but gave no response
	// stored has the consumers of a running node that could not be asked, as the database shows them.
	stored []health.ConsumerFacts
	before *statusDocument // that --watch showed last
	config *runner.Config  // nil if the settings are not known
	app    *service.Plugin // that the directory belongs to, or nil

	unconnected []health.Reason // of a site that cannot be asked, and has never reached headquarters
}

// sizes are the bytes on disk.
type sizes struct {
	Database int64 `json:"database"`
	WAL      int64 `json:"wal"`
	Stream   int64 `json:"stream"` // -1: it is another user's
	// Quarantine is a store of the broker that could not be started, and was moved
	// away.
	Quarantine int64 `json:"quarantine"`
	Free       int64 `json:"disk_free"` // -1: not known
}

// Run prints the status, once or repeatedly.
func (c *statusCmd) Run(ctx context.Context, out output, config *runner.Config) error {
	c.config = config
	db, err := c.log().OpenReader(ctx)
	if err != nil {
		if c.Check {
			return pluginError(ctx, out.Out, err)
		}
		return err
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
			err = d.AddRecent(ctx, db.Reader())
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
		if !retry.Pause(ctx, c.Interval) {
			return nil
		}
		if err := db.Replaced(); err != nil {
			return err
		}
		before.before = nil
	}
}

func (c *statusCmd) read(ctx context.Context, db *store.DB) (d statusDocument, err error) {
	d.Dir = c.Dir
	d.at = time.Now()
	d.config = c.config
	if d.Status, err = admin.ReadStatus(ctx, db); err != nil {
		return d, err
	}
	if d.Run && !runner.Archived(c.log().Folder()) {
		h, err := retention.Unoffered(ctx, db.Reader())
		if err != nil {
			return d, err
		}
		if h != nil && h.Position < d.PrunableThrough {
			d.HeldBy, d.PrunableThrough = h, h.Position
		}
	}
	if d.app, err = pluginOf(ctx, db); err != nil {
		return d, err
	}
	owner, owned, err := platform.OwnerOf(c.log().Database())
	if err != nil {
		return d, err
	}
	if owned {
		d.Owner = &owner
		d.ask(ctx, c.Token)
	}
	if owned && d.Running == nil {
		if d.stored, err = storedConsumers(ctx, db, d.Consumers, owner.StartedAt, c.config); err != nil {
			return d, err
		}
	}
	if d.deaths, err = health.Deaths(ctx, db, db.Now().Add(-time.Hour), owned); err != nil {
		return d, err
	}
	if d.Bytes, err = c.sizes(); err != nil {
		return d, err
	}
	d.WAL, err = db.WAL(ctx)
	d.WAL.Oldest = nil
	if d.Running != nil { // not what this command reads
		d.WAL.Oldest = d.Running.OldestReading
	}
	err = errors.Join(err, d.noteUnconnected(ctx, db))
	d.Health = d.reasons()
	captured.Correct(d.Capture, d.Health)
	for i := range d.Health {
		d.Health[i].Advice = inDir(d.Health[i].Advice, d.Dir)
	}
	return d, err
}

// awaitsTarget reports whether events cannot be pruned because no target has had them.
func (d *statusDocument) awaitsTarget() bool {
	return d.HeldBy != nil && d.HeldBy.Kind == retention.KindUnoffered
}

// withoutVariables returns a copy for people, with ${NAME} in its paths. Programs get the real
// paths, which they may open.
func (d statusDocument) withoutVariables(config *runner.Config) *statusDocument {
	d.Dir, d.Health = hideVariables(config, d.Dir), slices.Clone(d.Health)
	for i := range d.Health {
		r := &d.Health[i]
		r.Detail, r.Advice = hideVariables(config, r.Detail), hideVariables(config, r.Advice)
	}
	return &d
}

// ask completes the document with what the running node says.
func (d *statusDocument) ask(ctx context.Context, token string) {
	if d.Owner.Address == "" {
		d.RunningError = "it serves no HTTP to ask"
		return
	}
	r, err := console.Peer{Address: d.Owner.Address, Token: token}.Status(ctx)
	if err != nil {
		_, d.silent = errors.AsType[*url.Error](err)
		d.RunningError = err.Error()
		return
	}
	d.Running = &r
}

func (c *statusCmd) sizes() (s sizes, err error) {
	for _, f := range []struct {
		path string
		size *int64
	}{
		{c.log().Database(), &s.Database},
		{c.log().Database() + "-wal", &s.WAL},
		{c.log().Stream(), &s.Stream},
		{c.log().Stream() + ".bad", &s.Quarantine},
	} {
		if *f.size, err = platform.Used(f.path); errors.Is(err, fs.ErrPermission) {
			*f.size = -1
		} else if err != nil {
			return s, err
		}
	}
	s.Free = -1
	if room, err := platform.SpaceOf(c.log().Folder()); err == nil {
		s.Free = room.Free
	}
	return s, nil
}
