package cli

import (
	"context"
	"fmt"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/cli/terminal"
	runner "outlog/internal/service/run"
	"outlog/internal/upkeep/health"
)

// runOnce makes one pass and prints its summary. ok is false if events are failing, dead or invalid.
func runOnce(ctx context.Context, r *runner.Runner, out output) (ok bool, err error) {
	s, err := r.Once(ctx)
	if err != nil {
		return false, err
	}
	fmt.Fprintf(out.Out, "Rows: %d imported, %d invalid.\n", s.Imported, s.Invalid)
	if len(s.Tables) > 0 {
		if err := printCaptured(out.Out, s.Tables, true, time.Now()); err != nil {
			return false, err
		}
	}
	table := terminal.NewTable(out.Out)
	if len(s.Targets) > 0 {
		fmt.Fprintln(table, "TARGET\tDELIVERED\tFAILING\tDEAD\tWAITING\tSKIPPED\tNOTE")
	}
	for _, t := range s.Targets {
		note := t.LastError
		if t.Pulled {
			note = "pull target; its workers need `outlog run` without --once"
		} else if t.Paused != "" {
			note = "paused: " + t.Paused
		}
		fmt.Fprintf(table, "%s\t%d\t%s\t%s\t%s\t%d\t%s\n", t.Name, t.Finished, health.Number(t.Failing), health.Number(t.Dead), health.Number(t.Waiting), t.Skipped, human.Printable(note))
	}
	if err := table.Flush(); err != nil {
		return false, err
	}
	for _, kept := range s.Kept {
		fmt.Fprintln(out.Out, human.Printable(kept))
	}
	return s.OK(), s.Unread
}
