// Package doctor examines a service's settings, directories and log, whether or not a node is
// running. It reports the node's own health reasons, and adds forecasts and the checks that are too
// slow to run regularly. It leaves no files behind.
package doctor

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"

	"outlog/internal/admin"
	"outlog/internal/cli/locate"
	"outlog/internal/cli/program"
	"outlog/internal/cli/sidecar"
	"outlog/internal/cli/status"
	"outlog/internal/fleet"
	"outlog/internal/health"
	"outlog/internal/maintenance/retention"
	"outlog/internal/service"
	"outlog/node"
	"outlog/store"
)

// Request says what to examine.
type Request struct {
	Log     locate.Log
	Token   string          // The token for the HTTP server of the log's service.
	Example *service.Plugin // The built-in application, to which the log may belong.

	// Options are those of the settings. Unless IsRun is set, the record of the last start fills in the unset ones.
	Options  node.Options
	Settings *sidecar.Settings // nil in a Go program's binary
	IsRun    bool              // The settings of an `outlog run` were found.

	// These findings come from the settings. FindingsIfStopped are those that a running service reports itself, and
	// ExamineFilters may be nil.
	Findings, FindingsIfStopped []health.Reason
	ExamineFilters              func(context.Context, *store.Engine) ([]health.Reason, error)
}

// Report is the result of Examine.
type Report struct {
	Healthy     bool            `json:"healthy"` // No finding needs attention.
	Guarantee   string          `json:"guarantee"`
	Directories []Directory     `json:"places"`
	Forecast    admin.Forecast  `json:"forecast"`
	Findings    []health.Reason `json:"findings"`
	// Words is the vocabulary of the program that the log belongs to.
	Words program.Words `json:"-"`
}

// Examine runs all checks. If the log cannot be read for a known reason, such as damage, that is a
// finding and not an error.
func Examine(ctx context.Context, req Request) (Report, error) {
	report := Report{Findings: []health.Reason{}, Words: program.Embedding().Words}
	owner := req.readLogOwner(ctx)
	if !owner.isUsersProgram { // A Go program reads neither outlog's settings nor its variables.
		report.Findings = append(report.Findings, req.Findings...)
	}

	if owner.options != nil {
		adoptOptions(&req.Options, *owner.options)
	}
	report.Guarantee, _ = req.Options.Guarantee()
	if owner.isUsersProgram && owner.options == nil {
		report.Guarantee = unknownGuarantee
	}

	if req.isUnstartedSite() {
		unstarted := fleet.NotConnectedReason("the site has not been started")
		unstarted.Advice = "start it with outlog run"
		report.Findings = append(report.Findings, unstarted)
		report.Words = program.Run().Words
	} else if err := req.examineLog(ctx, &report); err != nil {
		findings := req.explainUnreadable(err)
		if len(findings) == 0 {
			return report, err
		}
		report.Findings = append(report.Findings, findings...)
	}

	report.Directories = probeDirectories(req.Log, req.Options)
	report.Findings = append(report.Findings, diagnoseDirectories(report.Directories)...)
	report.Healthy = health.WorstLevel(report.Findings) == health.OK
	return report, nil
}

// explainUnreadable returns the findings for a log that could not be examined, or none if the cause
// is unknown.
func (r Request) explainUnreadable(err error) (findings []health.Reason) {
	if waiting := r.Log.WhyWaiting(); waiting != nil && waiting.Level() == health.Critical {
		findings = append(findings, *waiting)
	}
	if kind, advice := health.ClassifyError(err); kind != nil {
		findings = append(findings, kind.Reason(health.DatabaseStage, err.Error(), advice))
	}
	return findings
}

// isUnstartedSite reports whether the settings describe a site of a fleet that has no log yet.
func (r Request) isUnstartedSite() bool {
	if r.Log.WhyWaiting() != nil {
		return false
	}

	isSite := r.Options.Site != "" || r.Options.Join != ""
	_, err := os.Stat(r.Log.Database())
	return isSite && errors.Is(err, fs.ErrNotExist)
}

// examineLog adds the findings from the log, and from its node if that is running.
func (r Request) examineLog(ctx context.Context, report *Report) error {
	db, err := r.Log.OpenReader(ctx)
	if err != nil {
		return err
	}
	defer db.Close()

	snapshot, err := status.Read(ctx, db, status.Request{
		Log:     r.Log,
		Token:   r.Token,
		Config:  r.Settings,
		Example: r.Example,
	})
	if err != nil {
		return err
	}

	report.Words = snapshot.Program.Words
	if snapshot.Running != nil {
		report.Guarantee = snapshot.Running.Guarantee // The node may have been started with other settings.
	} else {
		report.Findings = append(report.Findings, r.FindingsIfStopped...)
	}

	if err := r.addForecast(ctx, db, &snapshot, report); err != nil {
		return err
	}

	filterFindings, err := r.newFilterFindings(ctx, db, snapshot.Health)
	if err != nil {
		return err
	}

	startAdvice, err := snapshot.Program.StartAdvice(ctx, db)
	if err != nil {
		return err
	}
	report.Findings = slices.Concat(
		report.Findings,
		filterFindings,
		diagnose(&snapshot, report.Forecast, startAdvice),
		snapshot.RateAdvice(r.Settings),
	)

	backupFindings, err := r.examineBackups(ctx, db, &snapshot)
	if err != nil {
		return err
	}
	report.Findings = append(report.Findings, backupFindings...)

	checker := logChecker{db: db, reader: db.Reader(), log: r.Log, words: report.Words}
	checker.isUsersProgram = snapshot.Program.IsUsersProgram(ctx, db)
	findings, err := checker.checkAll(ctx)
	report.Findings = append(report.Findings, findings...)
	return err
}

// newFilterFindings returns the findings about the targets' filters that the running service does not report yet.
func (r Request) newFilterFindings(ctx context.Context, db *store.Engine, reported []health.Reason) ([]health.Reason, error) {
	if r.ExamineFilters == nil {
		return nil, nil
	}

	findings, err := r.ExamineFilters(ctx, db)
	return slices.DeleteFunc(findings, func(finding health.Reason) bool {
		return slices.ContainsFunc(reported, func(r health.Reason) bool { return r.Detail == finding.Detail })
	}), err
}

// addForecast estimates when the disk will be full, and adds that to the report.
func (r Request) addForecast(ctx context.Context, db *store.Engine, snapshot *status.Document, report *Report) error {
	growth, err := admin.ReadGrowth(ctx, db)
	if err != nil {
		return err
	}

	config := r.Options
	usedBytes := snapshot.Bytes.Database
	if snapshot.Relay.Exists() { // A former stream does not grow, and no limit counts it.
		usedBytes += snapshot.Bytes.Stream
	}
	usage := admin.Usage{
		UsedBytes:      usedBytes,
		Events:         growth.TotalEvents,
		FreeBytes:      snapshot.Bytes.Free,
		Retention:      config.Retention,
		Forget:         config.Forget,
		RetentionBytes: config.RetentionBytes,
		MaxDisk:        config.MaxDisk,
	}

	// Records such as event ids stay after their events are pruned, so the forecast needs their
	// size per event.
	if usage.RecordBytes, usage.RecordedEvents, err = retention.MeasureRecords(ctx, db.Reader()); err != nil {
		return err
	}
	// Without `forget`, the records cover every event that the log has ever had. Assume the same if
	// MeasureRecords has counted no events.
	if usage.RecordedEvents == 0 || usage.Forget == 0 {
		usage.RecordedEvents = snapshot.PrunedThrough + growth.TotalEvents
	}

	// Retention frees nothing while the events wait for their first target.
	hasRetention := usage.Retention > 0 || usage.RetentionBytes > 0
	if hasRetention && snapshot.AwaitsTarget() {
		usage.Retention, usage.RetentionBytes = 0, 0
		report.Findings = append(report.Findings, health.PruningBlocked.Reason(health.PruningStage,
			snapshot.HeldBy.String()+", so retention keeps them", retention.NoTargetAdvice))
	}

	report.Forecast = growth.Forecast(usage)
	return nil
}
