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
	Duration time.Duration // how long faults are injected
	Seed     uint64        // It determines the schedule of faults.
}

// tortureLog is the file in the data directory that records the faults and the service's stderr.
const tortureLog = "torture.log"

// Run runs the test in the empty directory dir, and draws a progress bar on progress. An error
// means that the test could not be run. A service that does not recover is a failed Result
// instead.
func (t Torture) Run(ctx context.Context, dir string, progress io.Writer) (Result, error) {
	logFile, err := os.OpenFile(filepath.Join(dir, tortureLog), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer logFile.Close()

	backupRoot, err := os.MkdirTemp("", "outlog-torture-copies-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(backupRoot)

	injector := newFaultInjector(t.Seed, dir, backupRoot, slog.New(slog.NewTextHandler(logFile, nil)))
	injector.server.log = logFile
	defer injector.server.Kill()
	if err := injector.server.Start(ctx); err != nil {
		return nil, err
	}

	report := &tortureReport{Seed: t.Seed, unsupported: injector.unsupported}
	progressBar := terminal.NewProgress(progress, int(t.Duration/time.Second), "torture")
	report.addFailure(injector.run(ctx, t.Duration, progressBar))
	report.Faults = injector.counts
	report.Recovery = newRecoveryStats(injector.recoveries)
	report.RSSMaxMB = injector.peakMemory.Load() >> 20
	if ctx.Err() != nil || len(report.Reasons) > 0 {
		return report, ctx.Err()
	}

	if err := AwaitCaughtUp(ctx, dir, stallTimeout); err != nil {
		return nil, err
	}
	injector.load.http.CloseIdleConnections()
	report.addFailure(injector.server.Stop(ctx))
	return report, report.auditDirectory(ctx, dir, injector)
}

// auditDirectory audits the directory of the stopped service, and adds the result to the report.
func (r *tortureReport) auditDirectory(ctx context.Context, dir string, injector *faultInjector) error {
	expected := injector.load.expected(injector.restores)
	result, err := audit(ctx, node.Options{Dir: dir}, expected.orders, expected.rolledBack)
	if err != nil {
		return err
	}

	result.Duplicated += expected.duplicates
	for _, c := range result.checks {
		if !c.OK {
			r.addFailure(fmt.Errorf("verify: %s: %s", c.Name, c.Detail))
		}
	}

	r.violations, r.Events = result.violations, result.eventCount
	r.Orders = len(expected.orders)
	r.Cancelled = expected.cancelled
	r.RolledBack = len(expected.rolledBack)
	r.OK = result.passed() && len(r.Reasons) == 0
	return nil
}
