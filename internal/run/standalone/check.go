package standalone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/cli"
	"outlog/internal/cli/terminal"
	"outlog/internal/deliver/jq"
	"outlog/internal/fleet"
	runner "outlog/internal/run"
	"outlog/internal/run/check"
	"outlog/internal/run/installation"
	"outlog/internal/run/settings"
	"outlog/internal/scheduled"
)

// checkCmd validates a configuration before it is used.
type checkCmd struct {
	cli.JSONFlag
	runFlags
}

// Run shows what the configuration would do, and fails if it cannot be used.
func (c *checkCmd) Run(ctx context.Context, out cli.Output) error {
	if log, found := findGoProgram(ctx, c.request(installation.Check)); found {
		return cli.GoProgramError(log, "a program that uses command.Program checks its release itself, as in `shop outlog check`, "+
			"and `outlog doctor` examines its log")
	}

	// If the flags describe a whole service, check what `outlog run` would do with them.
	load := c.loadForCheck
	if c.request(installation.Check).IsWholeService() {
		load = c.loadForRun
	}
	config, err := load()
	if _, isSettingError := errors.AsType[*settings.Error](err); isSettingError && !isUsageError(err) {
		// Print each error on its own line, so that editors can jump to it.
		for line := range strings.Lines(fleet.HideTokens(err.Error())) {
			fmt.Fprintf(out.Err, "outlog: %s\n", human.Printable(strings.TrimSuffix(line, "\n")))
		}
		return cli.ErrReported
	}
	if err != nil {
		return err
	}

	if waiting := runner.WhyWaiting(config.Dir); waiting != nil {
		config.Warnings = append(config.Warnings, waiting.Detail)
	}
	if dir := config.Backups.Dir; dir != "" && !platform.Exists(dir) {
		config.Warnings = append(config.Warnings, "backups.dir does not exist, so backups will fail; mount its disk, or create it")
	}
	if err := errors.Join(check.Paths(config.Config), config.RefuseAbandonedLog(ctx)); err != nil {
		return redactError(config.Config, err)
	}
	replicaWarnings, err := check.Replica(ctx, config.Config)
	if err != nil {
		return redactError(config.Config, err)
	}
	config.Warnings = append(config.Warnings, replicaWarnings...)

	report, err := check.ConfigAfterOverlap(ctx, config.Config, runner.OverlapTimes(config.Dir))
	if err != nil {
		return redactError(config.Config, runner.ClassifyOpenError(config.Dir, err))
	}
	if report.IsSite {
		addUploadProblems(ctx, config, &report)
	}
	for _, reason := range check.Lockouts(config.Config) {
		report.Warnings = append(report.Warnings, reason.Detail+"; "+reason.Advice)
	}

	var text strings.Builder
	if err := c.Show(&text, report, func(w io.Writer) error { return printCheckReport(w, report) }); err != nil {
		return err
	}
	reportText := text.String()
	if !c.JSON {
		reportText = cli.WithDirFlag(reportText, Program().HintDir(config.Dir))
	}
	if _, err := io.WriteString(out.Out, config.Redact(reportText)); err != nil {
		return err
	}

	if !report.OK {
		return cli.ErrReported
	}
	return nil
}

// maxTenantsShown limits the tenants that the report lists. No problem is hidden by this,
// because each one also has a warning.
const maxTenantsShown = 10

func printCheckReport(w io.Writer, r check.Report) error {
	verdict := "can"
	if !r.OK {
		verdict = "cannot"
	}
	fmt.Fprintf(w, "%s %s be used; the log is in %s\n\n", cmp.Or(r.File, "These settings"), verdict, r.Dir)

	t := terminal.NewTable(w)
	printCheckedSources(t, r)
	printCheckedTargets(t, r)
	if err := t.Flush(); err != nil {
		return err
	}

	for _, warning := range r.Warnings {
		fmt.Fprintf(w, "\nwarning: %s\n", human.Printable(warning))
	}
	return nil
}

// printCheckedSources prints the application's files, the schedules and the captured tables.
func printCheckedSources(t io.Writer, r check.Report) {
	tenants := 0
	for _, s := range r.Sources {
		if s.Tenant != "" {
			tenants++
		}
		if tenants > maxTenantsShown {
			fmt.Fprintln(t, "from\t…\t--json lists the other tenants")
			break
		}
		fmt.Fprintf(t, "from\t%s\t%s\n", human.Printable(s.Path), human.Printable(s.State))
		for _, advice := range s.Advice {
			fmt.Fprintf(t, "\t\t%s\n", human.Printable(advice))
		}
	}

	for _, name := range slices.Sorted(maps.Keys(r.Schedules)) {
		if slices.Contains(r.BrokenSchedules, name) {
			fmt.Fprintf(t, "schedule\t%s\tcannot run; a warning below says why\n", name)
			continue
		}

		label := "schedule\t" + name
		for _, at := range r.Schedules[name] {
			fmt.Fprintf(t, "%s\t%s\n", label, at.Format(scheduled.TimeLayout))
			label = "\t"
		}
	}

	for _, table := range r.Capture {
		fmt.Fprintf(t, "capture\t%s\t%s\n", human.Printable(table.Table), human.Printable(table.State))
		for _, advice := range table.Advice {
			fmt.Fprintf(t, "\t\t%s\n", human.Printable(advice))
		}
	}
}

// printCheckedTargets prints where events go, and the targets that are no longer configured.
func printCheckedTargets(t io.Writer, r check.Report) {
	for _, target := range r.Targets {
		types := "all types"
		if len(target.Types) > 0 {
			types = strings.Join(target.Types, ", ")
		}
		fmt.Fprintf(t, "to\t%s\t%s, %s\n",
			human.Printable(target.Name), human.Printable(target.To), human.Printable(types))
		fmt.Fprintf(t, "\t\t%s\n", target.StartText)
		if target.When != nil {
			fmt.Fprintf(t, "\t\t%s\n", dryRunText(*target.When))
		}
	}

	if r.HasStream {
		fmt.Fprintln(t, "to\tNATS stream\tall types")
	}
	hasTargetForRows := slices.ContainsFunc(r.Targets, func(target check.TargetReport) bool { return !target.IsJob })
	if r.NotConnected != "" {
		fmt.Fprintf(t, "to\theadquarters\t%s\n", human.Printable(r.NotConnected))
	} else if r.IsSite {
		fmt.Fprintln(t, "to\theadquarters\tall types")
	} else if !hasTargetForRows && !r.HasStream && (len(r.Targets) == 0 || len(r.Sources) > 0) {
		fmt.Fprintln(t, "to\tnothing\tevents are kept in the log; add targets below deliver")
	}

	for _, name := range r.RemovedTargets {
		if r.File == "" {
			fmt.Fprintf(t, "\t%s\tis a target of an earlier start, but not of these settings; "+
				"if it is in a configuration file, add --file\n", human.Printable(name))
			continue
		}
		fmt.Fprintf(t, "\t%s\tis no longer in the file, but events are still kept for it; "+
			"`outlog targets remove %s` releases them\n", human.Printable(name), human.ShellQuote(name))
	}
}

// dryRunText says how many recent events pass a target's filter `when`.
func dryRunText(result jq.DryRunResult) string {
	if result.Tried == 0 {
		return "`when` was not tried on any event; `outlog send-test NAME --payload JSON` tries it on one"
	}

	text := fmt.Sprintf("`when` passes %s of %s",
		human.Number(result.Passed), human.Count(result.Tried, "recent event", "recent events"))
	if result.Failed > 0 {
		text += fmt.Sprintf(", and fails for %s, whose delivery would be dead", human.Number(result.Failed))
	}
	return text
}
