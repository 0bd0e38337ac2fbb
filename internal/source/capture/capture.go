package capture

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/source/appfile"
	"outlog/internal/source/captured"
	"outlog/internal/source/intake"
)

// Options configures a Capture.
type Options struct {
	// Restored says that the log's database is a backup that has not been used yet.
	Restored bool
	// Redact removes secrets from the reason why a table waits or fails. nil: none.
	Redact func(string) string
	// Logger receives the messages. nil: none.
	Logger *slog.Logger
}

// Capture makes events from the tables of one file. One goroutine uses it, except for Status.
type Capture struct {
	log    Log
	file   *appfile.Reader
	logger *slog.Logger
	tables []*table

	followed bool // the file's Changed refers to the last round
	advised  bool // the warning about the journal was logged
}

// New returns the capture of some tables of a file. Register must have been called with them.
func New(ctx context.Context, log Log, file *appfile.Reader, specs []Spec, o Options) (*Capture, error) {
	records, err := captured.ReadRecords(ctx, log.Store().Reader())
	if err != nil {
		return nil, err
	}
	c := &Capture{log: log, file: file, logger: cmp.Or(o.Logger, slog.New(slog.DiscardHandler))}
	if o.Redact == nil {
		o.Redact = func(text string) string { return text }
	}
	for _, spec := range specs {
		r := captured.RecordOf(records, spec.Table)
		t := &table{source: newSource(file, spec, r.AllColumns), logger: c.logger.With("table", spec.Table), restored: o.Restored, redact: o.Redact,
			copy: tableCopy{log: log, db: log.Store(), source: r.ID}}
		t.schema = schemaWatch{known: r.Schema.Valid, version: r.Schema.Int64}
		t.saved = Status{Table: spec.Table, As: spec.Name(), State: captured.Starting, Since: time.Now()}
		t.status.Store(new(t.saved))
		c.tables = append(c.tables, t)
	}
	return c, nil
}

// newSource returns the reader of a table. all are the columns that Spec.All stands for, or nil.
func newSource(file *appfile.Reader, spec Spec, all []string) source {
	s := source{Spec: spec, file: file, limits: usualLimits, wanted: spec.Columns}
	if spec.All {
		s.wanted = all
	}
	return s
}

// Status returns the state of each table. It is safe from any goroutine.
func (c *Capture) Status() (list []Status) {
	for _, t := range c.tables {
		list = append(list, *t.status.Load())
	}
	return list
}

// Close releases the file. Run does that itself when it ends.
func (c *Capture) Close() error { return c.file.Close() }

// beginLimit is how long Begin scans.
const beginLimit = 30 * time.Second

// Begin makes the first scan of each new table, so that every later change becomes an event. It
// leaves a scan that takes too long to Run, and trouble to Status.
func (c *Capture) Begin(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, beginLimit)
	defer cancel()
	c.round(ctx, func(_ *table, r captured.Record) bool { return r.FirstScan != done })
	c.save(ctx)
}

const (
	// restFactor is the pause after a round, as a multiple of its cost. Scanning
	// therefore uses at most a tenth of a processor.
	restFactor = 9
	// gather is the time from a write to the scan. A write is reported before its commit is
	// visible, and a scan that comes too early costs its rest too.
	gather = 20 * time.Millisecond
	// requestDelay limits how often commits to the log make Run check for an operator's request.
	requestDelay = 250 * time.Millisecond
)

// Run scans after each commit until ctx ends. Trouble does not end it: Status reports it.
func (c *Capture) Run(ctx context.Context) error {
	commits, stop := c.log.Store().SubscribeAll()
	defer stop()
	for ctx.Err() == nil {
		cost := c.round(ctx, everyTable)
		next := c.save(ctx)
		c.file.Rest(ctx, restFactor*cost)
		if !c.file.Changed() {
			c.wait(ctx, commits, next)
			retry.Pause(ctx, gather)
		} else if rested := restFactor * cost; rested < gather {
			retry.Pause(ctx, gather-rested)
		}
	}
	return c.Close()
}

func everyTable(*table, captured.Record) bool { return true }

// Drain scans each table once, and releases the file. It waits for a schema that has just
// changed, and reports whether every table was scanned.
func (c *Capture) Drain(ctx context.Context) (complete bool, err error) {
	pending := func(t *table) bool {
		s := t.status.Load()
		return s.State == captured.Starting || s.State == captured.Waiting && !s.Absent
	}
	for end := time.Now().Add(beginLimit); ctx.Err() == nil && time.Now().Before(end); c.file.Rest(ctx, requestDelay) {
		if c.round(ctx, func(t *table, _ captured.Record) bool { return pending(t) }); !slices.ContainsFunc(c.tables, pending) {
			break
		}
	}
	c.save(ctx)
	complete = !slices.ContainsFunc(c.Status(), func(s Status) bool { return s.State != captured.Watching })
	return complete, c.Close()
}

// round scans those of the chosen tables that need it, and returns what the scans have cost.
func (c *Capture) round(ctx context.Context, chosen func(*table, captured.Record) bool) (cost time.Duration) {
	m := startMeter()
	records, unreadable := captured.ReadRecords(ctx, c.log.Store().Reader())
	if !c.followed || c.file.Changed() {
		c.followed = true
		for _, t := range c.tables {
			t.due = true
		}
		unreadable = cmp.Or(unreadable, intake.WhileBusy(ctx, func() error { return c.file.Follow(ctx, c.adviseOnJournal) }))
	}
	cost = m.cost(0)
	for _, t := range c.tables {
		r := captured.RecordOf(records, t.Table)
		requested := r.Accepted > 0 && t.status.Load().State == captured.Held || r.Resending && t.status.Load().State == captured.Watching
		if !chosen(t, r) || !t.due && !requested && (t.retryAt.IsZero() || time.Now().Before(t.retryAt)) {
			continue
		}
		m, err := startMeter(), unreadable
		if t.copy.importing = 0; err == nil {
			err = t.scan(ctx, r)
		}
		if r.FirstScan == done || err != nil { // the first scan happens only once
			cost += m.cost(t.copy.importing)
		}
		for more := r.Resending; more && err == nil; {
			more, err = t.resend(ctx)
		}
		if ctx.Err() != nil {
			t.due = true
			break
		}
		t.retryAfter(err)
		t.report(err)
		t.save(ctx) // the next table may take long
	}
	return cost
}

// adviseOnJournal warns once of a file whose readers can block the application.
func (c *Capture) adviseOnJournal(_ context.Context, at appfile.Snapshot) error {
	if !at.WAL && !c.advised && at.Schema > 0 {
		c.advised = true
		c.logger.Warn("the application's file has no write-ahead log, so a write without a busy timeout can fail during a scan", "advice", "`outlog check` shows how to switch to WAL")
	}
	return nil
}

// save stores each table's status. It returns when work is next due without a commit, or zero.
func (c *Capture) save(ctx context.Context) (next time.Time) {
	for _, t := range c.tables {
		for _, at := range []time.Time{t.save(ctx), t.retryAt} {
			if !at.IsZero() && (next.IsZero() || at.Before(next)) {
				next = at
			}
		}
	}
	return next
}

// wait returns when the file has changed, when the log may have a request, or at a time unless
// that is zero.
func (c *Capture) wait(ctx context.Context, commits <-chan struct{}, until time.Time) {
	var listening sync.WaitGroup
	defer listening.Wait() // or it could take a signal that is meant for the next call
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if !until.IsZero() {
		defer time.AfterFunc(time.Until(until), cancel).Stop()
	}
	listening.Go(func() {
		select {
		case <-commits:
			retry.Pause(ctx, requestDelay)
			cancel()
		case <-ctx.Done():
		}
	})
	c.file.Wait(ctx)
}
