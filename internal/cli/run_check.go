package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	runner "outlog/internal/run"
)

// checkCmd validates a configuration before it is used.
type checkCmd struct {
	configFile
	jsonFlag
}

// Run says what the configuration would do, and ends with 1 if it could not be used.
func (c *checkCmd) Run(ctx context.Context, out output) error {
	config, err := c.readInstalled()
	if _, inFile := errors.AsType[*runner.Error](err); inFile { // a line for each, as editors read them
		for line := range strings.Lines(err.Error()) {
			fmt.Fprintf(out.Err, "outlog: %s\n", printable(strings.TrimSuffix(line, "\n")))
		}
		return errReported
	}
	if err != nil {
		return err
	}
	report, err := config.Check(ctx)
	if err != nil {
		return err
	}
	if err := c.write(out.Out, report, func(w io.Writer) error { return printReport(w, report) }); err != nil {
		return err
	}
	if !report.OK {
		return errReported
	}
	return nil
}

func printReport(w io.Writer, r runner.Report) error {
	verdict := "can"
	if !r.OK {
		verdict = "cannot"
	}
	fmt.Fprintf(w, "%s %s be used; the log is in %s\n\n", r.File, verdict, r.Dir)
	t := newTable(w)
	for _, s := range r.Sources {
		fmt.Fprintf(t, "from\t%s\t%s\n", s.Path, printable(s.State))
		for _, advice := range s.Advice {
			fmt.Fprintf(t, "\t\t%s\n", printable(advice))
		}
	}
	for _, target := range r.Targets {
		types := "all types"
		if len(target.Types) > 0 {
			types = strings.Join(target.Types, ", ")
		}
		fmt.Fprintf(t, "to\t%s\t%s, %s\n", printable(target.Name), printable(target.To), printable(types))
		fmt.Fprintf(t, "\t\t%s\n", target.Begins)
	}
	if len(r.Targets) == 0 {
		fmt.Fprintln(t, "to\tnothing\tevents are kept in the log; name targets below deliver")
	}
	for _, name := range r.TakenOut {
		fmt.Fprintf(t, "\t%s\tis not in the file and keeps its place, for which events stay in the log; `outlog consumers remove %s` forgets it\n", printable(name), shellWord(name))
	}
	return t.Flush()
}
