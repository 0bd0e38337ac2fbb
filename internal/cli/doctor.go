package cli

import (
	"context"
	"errors"
	"fmt"
	"io"

	"outlog/internal/base/human"
	"outlog/internal/cli/doctor"
	"outlog/internal/health"
	"outlog/internal/run/process"
)

// doctorCmd accepts the flags of run and serve, because it checks the settings too.
type doctorCmd struct {
	jsonFlag
	anyServiceFlags
}

// doctorDocument is the output of doctor.
type doctorDocument struct {
	doctor.Report
	Versions versions `json:"versions"`
}

// Run examines the data directory, whether or not a node is running, and leaves no files
// behind. It fails if a finding needs attention.
func (c *doctorCmd) Run(ctx context.Context, out output) error {
	config, settingsErr := c.loadSettings()
	if config == nil || config.Dir == "" || isUsageError(settingsErr) {
		return settingsErr
	}

	report, err := doctor.Examine(ctx, doctor.Request{
		Config:           config,
		ConfigError:      settingsErr,
		IgnoredVariables: process.IgnoredVariables(),
		Example:          shopOf(ctx),
	})
	if err != nil {
		return errors.Join(err, checkChosenDir(out.Err, c.request(), config.Dir))
	}
	for i := range report.Findings {
		f := &report.Findings[i]
		f.Detail = config.Redact(f.Detail)
		f.Advice = config.Redact(withDirFlag(f.Advice, carrierOf(ctx).hintDir(config.Dir)))
	}

	d := doctorDocument{report, readVersions()}
	if err := c.write(out.Out, d, d.print); err != nil {
		return err
	}
	if d.Healthy {
		return nil
	}
	return ErrReported
}

func (d doctorDocument) print(w io.Writer) error {
	t := newTable(w)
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
