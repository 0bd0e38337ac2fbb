package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"time"

	"outlog/internal/admin"
	"outlog/internal/console"
	"outlog/internal/health"
	"outlog/internal/platform"
	"outlog/internal/retry"
	"outlog/internal/service"
	"outlog/internal/terminal"
	"outlog/store"
)

type statusCmd struct {
	dataDir
	jsonFlag
	tokenFlag
	Watch    bool          `short:"w" help:"Show it again and again, with the trend, until interrupted."`
	Interval time.Duration `default:"1s" placeholder:"DURATION" help:"How often --watch shows it (${default})."`
	Check    bool          `help:"For monitoring: one line, and status 0 if all is well, 1 if there is a problem, 2 if writes or events stand still or no node runs, 3 if that is not known."`
}

// Validate refuses invalid watch flags.
func (c *statusCmd) Validate() error {
	if c.Interval < 100*time.Millisecond {
		return errors.New("--interval is at least 100ms")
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
	// Health lists all problems and warnings, as judged by the running node or else by
	// this command. It is left out when there is nothing.
	Health []health.Reason `json:"health,omitempty"`

	deaths int // of its processes, in the last hour
	at     time.Time
	before *statusDocument // that --watch showed last
	app    *service.Plugin // that the directory belongs to, or nil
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
func (c *statusCmd) Run(ctx context.Context, out output) error {
	db, err := c.openReader(ctx)
	if err != nil {
		if c.Check {
			fmt.Fprintf(out.Out, "UNKNOWN - %s\n", errorLine(ctx, err))
			return exitError(exitUnknown)
		}
		return err
	}
	defer db.Close()
	if c.Check {
		return c.check(ctx, db, out.Out)
	}
	w, screen := out.Out, terminal.NewScreen(out.Out)
	if c.Watch = c.Watch && !c.Check; screen != nil && c.Watch && !c.JSON {
		w = screen
	}
	var before *statusDocument
	for {
		d, err := c.read(ctx, db)
		if err == nil {
			d.before, before = before, &d
			err = c.write(w, d, d.print)
		}
		if err == nil && w == io.Writer(screen) {
			err = screen.Show()
		}
		if !c.Watch || err != nil && ctx.Err() == nil {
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

// check answers a monitoring system, as its plug-ins do.
func (c *statusCmd) check(ctx context.Context, db *store.DB, w io.Writer) error {
	d, err := c.read(ctx, db)
	status, text := exitOK, admin.Summary(d.Health)
	switch {
	case err != nil:
		status, text = exitUnknown, errorLine(ctx, err)
	case d.Owner == nil:
		status, text = exitCritical, "No node runs."
	case d.Running == nil:
		status, text = exitUnknown, "The node was not asked: "+printable(d.RunningError)
	case len(health.Sentences(d.Health)) > 0:
		status = exitCritical
	case text != admin.Well:
		status = exitWarning
	}
	if c.JSON && err == nil {
		err = writeJSON(w, d)
	} else {
		_, err = fmt.Fprintf(w, "%s - %s\n", []string{"OK", "WARNING", "CRITICAL", "UNKNOWN"}[status], text)
	}
	if err == nil && status != exitOK {
		err = exitError(status)
	}
	return err
}

func (c *statusCmd) read(ctx context.Context, db *store.DB) (d statusDocument, err error) {
	d.Dir, d.at = c.Dir, time.Now()
	if d.Status, err = admin.ReadStatus(ctx, db); err != nil {
		return d, err
	}
	if d.app, err = pluginOf(ctx, db); err != nil {
		return d, err
	}
	owner, held, err := platform.OwnerOf(c.database())
	if err != nil {
		return d, err
	}
	if held {
		d.Owner = &owner
		d.ask(ctx, c.Token)
	}
	if d.deaths, err = health.Deaths(ctx, db, db.Now().Add(-time.Hour), held); err != nil {
		return d, err
	}
	if d.Bytes, err = c.sizes(); err != nil {
		return d, err
	}
	d.WAL, err = db.WAL(ctx)
	if d.WAL.Oldest = nil; d.Running != nil { // not what this command reads
		d.WAL.Oldest = d.Running.OldestReading
	}
	d.Health = d.reasons()
	for i := range d.Health {
		d.Health[i].Advice = inDir(d.Health[i].Advice, d.Dir)
	}
	return d, err
}

// ask completes the document with what the running node says.
func (d *statusDocument) ask(ctx context.Context, token string) {
	if d.Owner.Address == "" {
		d.RunningError = "it serves no HTTP to ask"
		return
	}
	r, err := console.Peer{Address: d.Owner.Address, Token: token}.Status(ctx)
	if err != nil {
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
		{c.database(), &s.Database},
		{c.database() + "-wal", &s.WAL},
		{c.stream(), &s.Stream},
		{c.stream() + ".bad", &s.Quarantine},
	} {
		if *f.size, err = platform.Used(f.path); errors.Is(err, fs.ErrPermission) {
			*f.size = -1
		} else if err != nil {
			return s, err
		}
	}
	s.Free = -1
	if room, err := platform.SpaceOf(c.folder()); err == nil {
		s.Free = room.Free
	}
	return s, nil
}

// longRead is how long a read may take before it is worth a line.
const longRead = 5 * time.Second

func (d *statusDocument) print(w io.Writer) error {
	t := newTable(terminal.Paint(w))
	fmt.Fprintf(t, "directory\t%s\n", d.Dir)
	d.printNode(t)
	fmt.Fprintf(t, "log\t%s, head %d, pruned through %d, %s events/s\n", d.LogID, d.Head, d.PrunedThrough, rateText(d.AppendRate))
	if d.Running != nil {
		fmt.Fprintf(t, "stream\t%s\n", printable(d.Running.Stream.String()))
	}
	if d.HeldBy != nil && d.HeldBy.Kind != "stream" { // this clears within a minute
		text := heldText(*d.HeldBy, d.Dir, d.app)
		if slices.ContainsFunc(d.Consumers, func(c health.Consumer) bool {
			return d.HeldBy.Kind == "consumer" && c.Name == d.HeldBy.Name && c.Running
		}) {
			text = printable(d.HeldBy.String()) // it needs time, not removal
		}
		fmt.Fprintf(t, "prunable\tthrough %d: %s\n", d.PrunableThrough, text)
	}
	fmt.Fprintf(t, "on disk\tdatabase %s, WAL %s, stream %s", bytesText(d.Bytes.Database), bytesText(d.Bytes.WAL), bytesText(d.Bytes.Stream))
	if d.Bytes.Free >= 0 {
		fmt.Fprintf(t, "; %s free", bytesText(d.Bytes.Free))
	}
	fmt.Fprintln(t)
	if d.WAL.Pending >= 0 {
		fmt.Fprintf(t, "WAL\t%s not yet in the database, checkpointed %s\n", bytesText(d.WAL.Pending), second(d.WAL.CheckpointedAt))
	}
	if r := d.WAL.Oldest; r != nil && time.Since(r.Since) > longRead {
		fmt.Fprintf(t, "\tgrows while the service reads, since %s: %s\n", second(r.Since), printable(r.Query))
	}
	if d.Bytes.Quarantine > 0 {
		fmt.Fprintf(t, "quarantine\t%s in jetstream.bad: the broker did not start on it; delete it when you have looked\n", bytesText(d.Bytes.Quarantine))
	}
	for _, r := range d.Health {
		if r.NotReady {
			fmt.Fprintf(t, "HELD UP\t%s%s\n\t%s\n", printable(r.String()), terminal.Alarm, r.Advice)
		}
	}
	fmt.Fprintln(t)
	return errors.Join(t.Flush(), d.printProgress(w))
}

func (d *statusDocument) printNode(t io.Writer) {
	if d.Owner == nil {
		fmt.Fprint(t, "node\tnot running\n")
		return
	}
	at := ""
	if d.Owner.Address != "" {
		at = " at http://" + d.Owner.Address
	}
	fmt.Fprintf(t, "node\tpid %d%s since %s\n", d.Owner.PID, at, second(d.Owner.StartedAt))
	if d.Running == nil {
		fmt.Fprintf(t, "\tnot asked: %s\n", printable(d.RunningError))
		return
	}
	fmt.Fprintf(t, "guarantee\t%s\n", d.Running.Guarantee)
}

// printProgress prints the progress of the relay and the consumers, followed by notes on them.
func (d *statusDocument) printProgress(w io.Writer) error {
	t := newList(w)
	trend := ""
	if d.before != nil {
		trend = "\tTREND"
	}
	fmt.Fprintf(t, "\tPOSITION\tBEHIND\tOLDEST\tPARKED\tDEAD\tSTATE%s\n", trend)
	var notes []string
	row := func(name string, position int64, b health.Backlog, state string) {
		alarm := ""
		if b.Dead > 0 {
			alarm = terminal.Alarm
		}
		fmt.Fprintf(t, "%s\t%d\t%d\t%s\t%d\t%d\t%s%s%s\n", name, position, b.LagEvents, oldestText(b), b.Parked-b.Later, b.Dead, state, d.trend(name, position, b.LagEvents), alarm)
		if b.LaterFrom != nil {
			notes = append(notes, fmt.Sprintf("%s: %d delayed until their time, the first until %s", name, b.Later, second(*b.LaterFrom)))
		}
	}
	if d.Relay.Exists() {
		row(map[bool]string{true: "mirror", false: "relay"}[d.Relay.Mirror], d.Relay.Position, d.Relay.Backlog, map[bool]string{true: "running", false: "stopped"}[d.Owner != nil])
	}
	if u := d.Upstream; u != nil {
		row("headquarters", u.Position, u.Backlog, map[bool]string{true: "running", false: "stopped"}[d.Owner != nil])
	}
	for _, c := range d.Consumers {
		state := c.State()
		if d.pausesItself(c.Name) {
			state += ", pausing"
		}
		row(printable(c.Name), c.Position, c.Backlog, state)
	}
	for _, r := range d.Health {
		if !r.NotReady {
			since := ""
			if r.Since != nil {
				since = ", since " + second(*r.Since)
			}
			notes = append(notes, fmt.Sprintf("%s%s: %s\n  %s", r.Component, since, printable(r.Detail), r.Advice))
		}
	}
	err := t.Flush()
	for _, n := range notes {
		fmt.Fprintf(w, "\n%s\n", n)
	}
	return err
}

// pausesItself reports whether a consumer has paused because going on would do
// harm.
func (d *statusDocument) pausesItself(name string) bool {
	return d.Running != nil && slices.ContainsFunc(d.Running.Paused, func(p console.Paused) bool { return p.Consumer == name })
}

// trend says how fast a part moves since --watch last looked, and when it will have caught
// up. It is a cell of its own.
func (d *statusDocument) trend(name string, position, lag int64) string {
	if d.before == nil {
		return ""
	}
	was, wasLag := d.before.Relay.Position, d.before.Relay.LagEvents
	for _, c := range d.before.Consumers {
		if printable(c.Name) == name {
			was, wasLag = c.Position, c.LagEvents
		}
	}
	return "\t" + trendText(d.at.Sub(d.before.at).Seconds(), position-was, lag, wasLag)
}

func trendText(seconds float64, moved, lag, before int64) string {
	text := rateText(max(0, float64(moved)/seconds)) + "/s"
	switch falls := float64(before-lag) / seconds; {
	case lag == 0:
	case falls > 0:
		text += ", caught up in " + ageText(time.Duration(float64(lag)/falls*float64(time.Second)))
	case falls < 0:
		text += ", falls behind"
	}
	return text
}
