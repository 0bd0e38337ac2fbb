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
	"strings"

	"outlog/internal/admin"
	"outlog/internal/admin/serviceclient"
	"outlog/internal/cli/locate"
	"outlog/internal/cli/program"
	"outlog/internal/cli/status"
	"outlog/internal/fleet"
	"outlog/internal/health"
	"outlog/internal/maintenance/retention"
	"outlog/internal/run"
	"outlog/internal/run/check"
	"outlog/internal/run/settings"
	"outlog/internal/service"
	"outlog/store"
)

// Request says what to examine.
type Request struct {
	Config           *settings.Config
	ConfigError      error           // The error from loading the settings, or nil.
	IgnoredVariables error           // It lists the OpenTelemetry variables that are ignored, or is nil.
	Example          *service.Plugin // The built-in application, to which the log may belong.
}

func (r Request) log() locate.Log { return locate.Log(r.Config.Dir) }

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
		report.Findings = req.examineSettings()
	}

	if owner.options != nil {
		adoptOptions(req.Config, *owner.options)
	}
	report.Guarantee, _ = req.Config.Guarantee()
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
			return report, errors.Join(req.ConfigError, err)
		}
		report.Findings = append(report.Findings, findings...)
	}

	report.Directories = probeDirectories(req.Config)
	report.Findings = append(report.Findings, diagnoseDirectories(report.Directories)...)
	report.Healthy = health.WorstLevel(report.Findings) == health.OK
	return report, nil
}

// explainUnreadable returns the findings for a log that could not be examined, or none if the cause
// is unknown.
func (r Request) explainUnreadable(err error) (findings []health.Reason) {
	if waiting := run.WhyWaiting(r.Config.Dir); waiting != nil && waiting.Level() == health.Critical {
		findings = append(findings, *waiting)
	}
	if kind, advice := health.ClassifyError(err); kind != nil {
		findings = append(findings, kind.Reason(health.DatabaseStage, err.Error(), advice))
	}
	return findings
}

// isUnstartedSite reports whether the settings describe a site of a fleet that has no log yet.
func (r Request) isUnstartedSite() bool {
	if run.WhyWaiting(r.Config.Dir) != nil {
		return false
	}

	isSite := r.Config.Site != "" || r.Config.Join != ""
	_, err := os.Stat(r.log().Database())
	return isSite && errors.Is(err, fs.ErrNotExist)
}

// examineSettings turns the errors and warnings of the settings into findings.
func (r Request) examineSettings() []health.Reason {
	findings := []health.Reason{}
	if r.ConfigError != nil {
		kind := health.SettingsRefused
		advice := "`outlog config` shows where each setting comes from"

		// A running service may have access to variables and files that this command lacks.
		isRunning := serviceclient.IsRunning(r.log().Database())
		errs := settings.Errors(r.ConfigError)
		hasOtherError := slices.ContainsFunc(errs, func(e *settings.Error) bool { return !e.Unavailable })
		onlyLacksAccess := len(errs) > 0 && !hasOtherError
		if isRunning && onlyLacksAccess {
			kind = health.SettingSuspicious
			advice = "ignore this if the service has its own variables, working directory or user; " +
				"otherwise its next start fails"
		}
		findings = append(findings, kind.Reason(health.SettingsStage, oneLine(r.ConfigError), advice))
	}

	findings = append(findings, warningsToFindings(r.Config.Warnings)...)
	if r.IgnoredVariables != nil {
		findings = append(findings, health.VariableIgnored.Reason(health.SettingsStage, oneLine(r.IgnoredVariables),
			"if it is meant for other programs, leave it; else see docs/reference/metrics.md, Tracing"))
	}
	return findings
}

// examinePattern reports a glob in `database` whose folder is missing. It is only needed if the
// service is not running, because a running service reports that itself.
func (r Request) examinePattern() []health.Reason {
	config := r.Config
	if config.Pattern == nil {
		return nil
	}

	if err := config.Pattern.CheckFolder(); err != nil {
		stage := health.Stage(health.SourceStage, config.Redact(config.Pattern.String()))
		return []health.Reason{health.FileUnreadable.Reason(stage, config.Redact(err.Error()),
			"create it, or correct database in the configuration")}
	}
	return nil
}

func oneLine(err error) string { return strings.ReplaceAll(err.Error(), "\n", "; ") }

func warningsToFindings(warnings []string) (findings []health.Reason) {
	for _, warning := range warnings {
		findings = append(findings, health.SettingSuspicious.Reason(health.SettingsStage, warning,
			"change the setting if this is not what you meant"))
	}
	return findings
}

// examineLog adds the findings from the log, and from its node if that is running.
func (r Request) examineLog(ctx context.Context, report *Report) error {
	db, err := r.log().OpenReader(ctx)
	if err != nil {
		return err
	}
	defer db.Close()

	snapshot, err := status.Read(ctx, db, status.Request{
		Log:     r.log(),
		Token:   r.Config.Access.Token,
		Config:  &run.Config{Config: r.Config},
		Example: r.Example,
	})
	if err != nil {
		return err
	}

	report.Words = snapshot.Program.Words
	if snapshot.Running != nil {
		report.Guarantee = snapshot.Running.Guarantee // The node may have been started with other settings.
	} else {
		report.Findings = append(report.Findings, r.examinePattern()...)
	}

	if err := r.addForecast(ctx, db, &snapshot, report); err != nil {
		return err
	}

	filterWarnings, err := check.FilterWarnings(ctx, db, r.Config.Targets)
	if err != nil {
		return err
	}
	// Drop the warnings that the running service already reports.
	filterWarnings = slices.DeleteFunc(filterWarnings, func(warning string) bool {
		return slices.ContainsFunc(snapshot.Health, func(r health.Reason) bool { return r.Detail == warning })
	})

	startAdvice, err := snapshot.Program.StartAdvice(ctx, db)
	if err != nil {
		return err
	}
	report.Findings = slices.Concat(
		report.Findings,
		warningsToFindings(filterWarnings),
		diagnose(&snapshot, report.Forecast, startAdvice),
		snapshot.RateAdvice(r.Config.Targets),
	)

	backupFindings, err := r.examineBackups(ctx, db, &snapshot)
	if err != nil {
		return err
	}
	report.Findings = append(report.Findings, backupFindings...)

	checker := logChecker{db: db, reader: db.Reader(), folder: r.log().Folder(), words: report.Words}
	checker.isUsersProgram = snapshot.Program.IsUsersProgram(ctx, db)
	findings, err := checker.checkAll(ctx)
	report.Findings = append(report.Findings, findings...)
	return err
}

// addForecast estimates when the disk will be full, and adds that to the report.
func (r Request) addForecast(ctx context.Context, db *store.Engine, snapshot *status.Document, report *Report) error {
	growth, err := admin.ReadGrowth(ctx, db)
	if err != nil {
		return err
	}

	config := r.Config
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
