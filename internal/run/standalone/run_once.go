package standalone

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/cli"
	"outlog/internal/cli/terminal"
	"outlog/internal/health"
	runner "outlog/internal/run"
)

// runOnce makes one pass and prints its summary. ok is false if events are failing, dead or invalid.
func runOnce(ctx context.Context, r *runner.Runner, config *runner.Config, out cli.Output) (ok bool, err error) {
	summary, err := r.Once(ctx)
	if err != nil {
		return false, err
	}

	var text strings.Builder
	if err := printSummary(&text, summary); err != nil {
		return false, err
	}
	// Only the directory is redacted, because a count may equal the value of a variable.
	summaryText := strings.ReplaceAll(cli.WithDirFlag(text.String(), Program().HintDir(config.Dir)), config.Dir, config.Redact(config.Dir))
	if _, err := io.WriteString(out.Out, summaryText); err != nil {
		return false, err
	}

	if summary.ReadError != nil {
		return false, &rewordedError{summary.ReadError, func(text string) string { return cli.WithDirFlag(text, Program().HintDir(config.Dir)) }}
	}
	if summary.ReplicaError != nil {
		return false, fmt.Errorf("the files are not replicated: %w", summary.ReplicaError)
	}
	return summary.OK(), nil
}

func printSummary(w io.Writer, s runner.Summary) error {
	fmt.Fprintf(w, "Rows: %d imported, %d invalid.\n", s.Imported, s.Invalid)
	if len(s.Tables) > 0 {
		if err := cli.PrintCaptured(w, s.Tables, true, time.Now()); err != nil {
			return err
		}
	}

	table := terminal.NewTable(w)
	if len(s.Targets) > 0 {
		fmt.Fprintln(table, "TARGET\tDELIVERED\tFAILING\tDEAD\tWAITING\tSKIPPED\tNOTE")
	}
	for _, t := range s.Targets {
		note := t.LastError
		if t.IsPull {
			note = "pull target; its workers need `outlog run` without --once"
		} else if t.PauseReason != "" {
			note = "paused: " + t.PauseReason
		}
		fmt.Fprintf(table, "%s\t%d\t%s\t%s\t%s\t%d\t%s\n",
			t.Name, t.Delivered, health.FormatCount(t.Failing), health.FormatCount(t.Dead),
			health.FormatCount(t.Waiting), t.Skipped, human.Printable(note))
	}
	if err := table.Flush(); err != nil {
		return err
	}

	for _, kept := range s.KeptRowsNotes {
		fmt.Fprintln(w, human.Printable(kept))
	}
	return nil
}
