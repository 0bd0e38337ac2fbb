package chaos

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"outlog/internal/cli/terminal"
	"outlog/node"
)

// Torture injects every kind of fault into a service.
type Torture struct {
	For  time.Duration // how long faults are injected
	Seed uint64        // It determines the schedule of faults.
}

// tortureLog is the file in the data directory that records the faults and the service's stderr.
const tortureLog = "torture.log"

// Run runs the test in the empty directory dir, and draws a progress bar on progress. An error
// means that the test could not be run. A service that does not recover is a failed Result
// instead.
func (c Torture) Run(ctx context.Context, dir string, bar io.Writer) (Result, error) {
	file, err := os.OpenFile(filepath.Join(dir, tortureLog), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	copies, err := os.MkdirTemp("", "outlog-torture-copies-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(copies)

	t := newTorment(c.Seed, dir, copies, slog.New(slog.NewTextHandler(file, nil)))
	t.server.log = file
	defer t.server.Kill()
	if err := t.server.Start(ctx); err != nil {
		return nil, err
	}

	d := &tortureDocument{Seed: c.Seed, left: t.impossible}
	progressBar := terminal.NewProgress(bar, int(c.For/time.Second), "torture")
	d.failed(t.run(ctx, c.For, progressBar))
	d.Faults = t.counts
	d.Recovery = spread(t.recoveries)
	d.RSSMaxMB = t.memory.Load() >> 20
	if ctx.Err() != nil || len(d.Reasons) > 0 {
		return d, ctx.Err()
	}

	if err := AwaitQuiet(ctx, dir, catchUp); err != nil {
		return nil, err
	}
	t.load.http.CloseIdleConnections()
	d.failed(t.server.Stop(ctx))
	return d, d.auditDirectory(ctx, dir, t)
}

// auditDirectory audits the directory of the stopped service, and adds the result to the report.
func (d *tortureDocument) auditDirectory(ctx context.Context, dir string, t *faultInjector) error {
	e := t.load.expected(t.restores)
	v, err := audit(ctx, node.Options{Dir: dir}, e.orders, e.gone)
	if err != nil {
		return err
	}

	v.Duplicated += e.twice
	for _, c := range v.checks {
		if !c.OK {
			d.failed(fmt.Errorf("verify: %s: %s", c.Name, c.Detail))
		}
	}

	d.violations, d.Events = v.violations, v.events
	d.Orders = len(e.orders)
	d.Cancelled = e.cancelled
	d.RolledBack = len(e.gone)
	d.OK = v.kept() && len(d.Reasons) == 0
	return nil
}
