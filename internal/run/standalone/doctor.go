package standalone

import (
	"context"
	"errors"
	"slices"
	"strings"

	"outlog/internal/admin/serviceclient"
	"outlog/internal/cli"
	"outlog/internal/cli/doctor"
	"outlog/internal/health"
	runner "outlog/internal/run"
	"outlog/internal/run/check"
	"outlog/internal/run/installation"
	"outlog/internal/run/process"
	"outlog/internal/run/settings"
	"outlog/store"
)

// doctorCmd accepts the flags of run and serve, because it checks the settings too.
type doctorCmd struct {
	cli.JSONFlag
	anyServiceFlags
}

// Run examines the settings and the data directory, whether or not a node is running, and leaves no files behind.
func (c *doctorCmd) Run(ctx context.Context, out cli.Output) error {
	config, settingsErr := c.loadSettings()
	if config == nil || config.Dir == "" || isUsageError(settingsErr) {
		return settingsErr
	}

	request := doctorRequest(config, settingsErr)
	report, err := doctor.Examine(ctx, request)
	if err != nil {
		return errors.Join(settingsErr, err, checkChosenDir(out.Err, c.request(), config.Dir))
	}
	return c.ShowDiagnosis(ctx, out, request, report)
}

func doctorRequest(config *settings.Config, settingsErr error) doctor.Request {
	request := doctor.Request{
		Log:               installation.Log(config.Dir),
		Token:             config.Access.Token,
		Example:           shop(""),
		Options:           config.Options,
		Settings:          installation.Describe(&runner.Config{Config: config}),
		IsRun:             config.Service() == settings.Run,
		Findings:          examineSettings(config, settingsErr),
		FindingsIfStopped: examinePattern(config),
		ExamineFilters: func(ctx context.Context, db *store.Engine) ([]health.Reason, error) {
			warnings, err := check.FilterWarnings(ctx, db, config.Targets)
			return warningsToFindings(warnings), err
		},
	}
	if !request.IsRun && !config.IsSet("--synchronous") {
		request.Options.Synchronous = "" // The last start's applies, instead of the flag's default.
	}
	return request
}

// examineSettings turns the errors and warnings of the settings into findings.
func examineSettings(config *settings.Config, loadErr error) []health.Reason {
	findings := []health.Reason{}
	if loadErr != nil {
		kind := health.SettingsRefused
		advice := "`outlog config` shows where each setting comes from"

		// A running service may have access to variables and files that this command lacks.
		isRunning := serviceclient.IsRunning(installation.Log(config.Dir).Database())
		errs := settings.Errors(loadErr)
		hasOtherError := slices.ContainsFunc(errs, func(e *settings.Error) bool { return !e.Unavailable })
		onlyLacksAccess := len(errs) > 0 && !hasOtherError
		if isRunning && onlyLacksAccess {
			kind = health.SettingSuspicious
			advice = "ignore this if the service has its own variables, working directory or user; " +
				"otherwise its next start fails"
		}
		findings = append(findings, kind.Reason(health.SettingsStage, oneLine(loadErr), advice))
	}

	findings = append(findings, warningsToFindings(config.Warnings)...)
	if ignored := process.IgnoredVariables(); ignored != nil {
		findings = append(findings, health.VariableIgnored.Reason(health.SettingsStage, oneLine(ignored),
			"if it is meant for other programs, leave it; else see docs/reference/metrics.md, Tracing"))
	}
	return findings
}

// examinePattern reports a glob in `database` whose folder is missing. It is only needed if the
// service is not running, because a running service reports that itself.
func examinePattern(config *settings.Config) []health.Reason {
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
