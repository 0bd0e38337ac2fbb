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
	"outlog/internal/base/private"
	"outlog/internal/fleet"
	"outlog/internal/maintenance/health"
	"outlog/internal/maintenance/retention"
	"outlog/internal/service"
	"outlog/internal/service/check"
	"outlog/internal/service/locate"
	"outlog/internal/service/program"
	"outlog/internal/service/run"
	"outlog/internal/service/settings"
	"outlog/internal/service/status"
	"outlog/store"
)

// Request says what to examine.
type Request struct {
	Config  *settings.Config
	Invalid error             // The error from loading the settings, or nil.
	Ignored error             // It lists the OpenTelemetry variables that are ignored, or is nil.
	Plugins []*service.Plugin // The built-in applications to which the log may belong.
}

func (r Request) log() locate.Log { return locate.Log(r.Config.Dir) }

// Report is the result of Examine.
type Report struct {
	Healthy   bool            `json:"healthy"` // no finding needs attention
	Guarantee string          `json:"guarantee"`
	Places    []Place         `json:"places"`
	Forecast  admin.Forecast  `json:"forecast"`
	Findings  []health.Reason `json:"findings"`
	// Words is the vocabulary of the program that the log belongs to.
	Words program.Words `json:"-"`
}

// Examine runs all checks. If the log cannot be read for a known reason, such as damage, that is a
// finding and not an error.
func Examine(ctx context.Context, r Request) (Report, error) {
	d := Report{Findings: r.examineSettings(), Words: program.Embedding().Words}
	d.Guarantee, _ = r.Config.Guarantee()

	if r.isUnstartedSite() {
		unstarted := fleet.NotConnectedReason("the site has not been started")
		unstarted.Advice = "start it with outlog run"
		d.Findings = append(d.Findings, unstarted)
		d.Words = program.Run().Words
	} else if err := r.examineLog(ctx, &d); err != nil {
		findings := r.explainUnreadable(err)
		if len(findings) == 0 {
			return d, errors.Join(r.Invalid, err)
		}
		d.Findings = append(d.Findings, findings...)
	}

	d.Places = placesOf(r.Config)
	d.Findings = append(d.Findings, diagnosePlaces(d.Places)...)
	d.Healthy = health.WorstLevel(d.Findings) == health.OK
	return d, nil
}

// explainUnreadable returns the findings for a log that could not be examined, or none if the cause is unknown.
func (r Request) explainUnreadable(err error) (list []health.Reason) {
	if waiting := run.WhyWaiting(r.Config.Dir); waiting != nil && waiting.Level() == health.Critical {
		list = append(list, *waiting)
	}
	if kind, advice := health.ClassifyError(err); kind != nil {
		list = append(list, kind.Reason(health.DatabaseStage, err.Error(), advice))
	}
	return list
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
	list := []health.Reason{}
	if r.Invalid != nil {
		kind := health.SettingsRefused
		advice := "`outlog config` shows where each setting comes from"

		// A running service may have access to variables and files that this command lacks.
		isRunning := serviceclient.Running(r.log().Database())
		errs := settings.Errors(r.Invalid)
		hasOtherError := slices.ContainsFunc(errs, func(e *settings.Error) bool { return !e.Unavailable })
		onlyLacksAccess := len(errs) > 0 && !hasOtherError
		if isRunning && onlyLacksAccess {
			kind = health.SettingSuspicious
			advice = "ignore this if the service has its own variables, working directory or user; otherwise its next start fails"
		}
		list = append(list, kind.Reason(health.SettingsStage, oneLine(r.Invalid), advice))
	}

	list = append(list, suspectSettings(r.Config.Warnings)...)
	if r.Ignored != nil {
		list = append(list, health.VariableIgnored.Reason(health.SettingsStage, oneLine(r.Ignored), "if it is meant for other programs, leave it; else see docs/reference/metrics.md, Tracing"))
	}
	return list
}

// examinePattern reports a pattern whose folder is missing. A running service does that itself.
func (r Request) examinePattern() []health.Reason {
	c := r.Config
	if c.Pattern == nil {
		return nil
	}

	if err := c.Pattern.CheckFolder(); err != nil {
		stage := health.Stage(health.SourceStage, c.Redact(c.Pattern.String()))
		return []health.Reason{health.FileUnreadable.Reason(stage, c.Redact(err.Error()), "create it, or correct database in the configuration")}
	}
	return nil
}

func oneLine(err error) string { return strings.ReplaceAll(err.Error(), "\n", "; ") }

func suspectSettings(warnings []string) (list []health.Reason) {
	for _, warning := range warnings {
		list = append(list, health.SettingSuspicious.Reason(health.SettingsStage, warning, "change the setting if this is not what you meant"))
	}
	return list
}

// examineLog adds the findings from the log, and from its node if that is running.
func (r Request) examineLog(ctx context.Context, d *Report) error {
	db, err := r.log().OpenReader(ctx)
	if err != nil {
		return err
	}
	defer db.Close()

	s, err := status.Read(ctx, db, status.Request{
		Log:     r.log(),
		Token:   r.Config.Access.Token,
		Config:  &run.Config{Config: r.Config},
		Plugins: r.Plugins,
	})
	if err != nil {
		return err
	}

	d.Words = s.Program.Words
	if s.Running != nil {
		d.Guarantee = s.Running.Guarantee // The node may have been started with other settings.
	} else {
		d.Findings = append(d.Findings, r.examinePattern()...)
	}

	if err := r.forecast(ctx, db, &s, d); err != nil {
		return err
	}

	unmatched, err := check.SuspectFilters(ctx, db, r.Config.Targets)
	if err != nil {
		return err
	}
	// Drop the warnings that the running service already reports.
	unmatched = slices.DeleteFunc(unmatched, func(warning string) bool {
		return slices.ContainsFunc(s.Health, func(r health.Reason) bool { return r.Detail == warning })
	})

	start, err := s.Program.StartAdvice(ctx, db)
	if err != nil {
		return err
	}
	d.Findings = slices.Concat(
		d.Findings,
		suspectSettings(unmatched),
		diagnose(&s, d.Forecast, start),
		s.RateAdvice(r.Config.Targets),
	)

	checker := log{db: db, folder: r.log().Folder(), words: d.Words}
	findings, err := checker.checkAll(ctx)
	d.Findings = append(d.Findings, findings...)
	return err
}

// addForecast estimates when the disk will be full, and adds that to the report.
func (r Request) forecast(ctx context.Context, db *store.DB, s *status.Document, d *Report) error {
	growth, err := admin.ReadGrowth(ctx, db)
	if err != nil {
		return err
	}

	c := r.Config
	u := admin.Usage{
		Used:           s.Bytes.Database + s.Bytes.Stream,
		Events:         growth.Kept,
		Free:           s.Bytes.Free,
		Retention:      c.Retention,
		Forget:         c.Forget,
		RetentionBytes: c.RetentionBytes,
		MaxDisk:        c.MaxDisk,
	}

	if u.Records, u.Recorded, err = retention.MeasureRecords(ctx, private.Reader(db)); err != nil {
		return err
	}
	if u.Recorded == 0 || u.Forget == 0 {
		u.Recorded = s.PrunedThrough + growth.Kept
	}

	// Retention frees nothing while the events wait for their first target.
	hasRetention := u.Retention > 0 || u.RetentionBytes > 0
	if hasRetention && s.AwaitsTarget() {
		u.Retention, u.RetentionBytes = 0, 0
		d.Findings = append(d.Findings, health.PruningBlocked.Reason(health.PruningStage, s.HeldBy.String()+", so retention keeps them", retention.NoTargetAdvice))
	}

	d.Forecast = growth.Forecast(u)
	return nil
}
