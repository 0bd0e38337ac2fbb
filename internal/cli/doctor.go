package cli

import (
	"context"
	"fmt"
	"io"

	"outlog/internal/base/human"
	"outlog/internal/cli/doctor"
	"outlog/internal/cli/terminal"
	"outlog/internal/health"
)

// doctorCmd examines a Go program's log. The outlog binary replaces it with a command that checks the settings too.
type doctorCmd struct {
	DataDir
	TokenFlag
	JSONFlag
}

// Run examines the data directory, whether or not a node is running, and leaves no files behind.
func (c *doctorCmd) Run(ctx context.Context, out Output) error {
	request := doctor.Request{Log: c.Log(), Token: c.Token, Options: c.Log().Options()}
	report, err := doctor.Examine(ctx, request)
	if err != nil {
		return err
	}
	return c.ShowDiagnosis(ctx, out, request, report)
}

// ShowDiagnosis prints a report of doctor, and fails if a finding needs attention.
func (f JSONFlag) ShowDiagnosis(ctx context.Context, out Output, request doctor.Request, report doctor.Report) error {
	for i := range report.Findings {
		finding := &report.Findings[i]
		finding.Detail = request.Settings.Redact(finding.Detail)
		finding.Advice = request.Settings.Redact(WithDirFlag(finding.Advice, carrierOf(ctx).HintDir(request.Log.Path)))
	}

	d := doctorDocument{report, ReadVersions()}
	if err := f.Show(out.Out, d, d.print); err != nil {
		return err
	}
	if d.Healthy {
		return nil
	}
	return ErrReported
}

// doctorDocument is the output of doctor.
type doctorDocument struct {
	doctor.Report
	Versions versions `json:"versions"`
}

func (d doctorDocument) print(w io.Writer) error {
	t := terminal.NewTable(w)
	fmt.Fprintf(t, "guarantee\t%s\n", d.Guarantee)
	fmt.Fprintf(t, "version\toutlog %s, SQLite %s, nats-server %s\n",
		d.Versions.Version, d.Versions.SQLite, d.Versions.NATSServer)
	fmt.Fprintf(t, "file system\t%s\n", doctor.FileSystemsText(d.Directories))
	fmt.Fprintf(t, "disk\t%s\n", doctor.ForecastText(d.Forecast))

	for _, f := range d.Findings {
		text := d.Words.DescribeReason(f)
		fmt.Fprintf(t, "\n%s\t%s\n", health.LevelLabel(f.Level()), human.Printable(text))

		// A program's own check may have no advice.
		if f.Advice != "" {
			fmt.Fprintf(t, "\t%s\n", f.Advice)
		}
		if health.IsInManual(f.Symptom) {
			fmt.Fprintf(t, "\tsee docs/reference/troubleshooting.md: %s\n", d.Words.Term(f.Symptom))
		}
	}
	if len(d.Findings) == 0 {
		fmt.Fprint(t, "\nhealthy\tnothing to do\n")
	}
	return t.Flush()
}
