package standalone

import (
	"context"
	"fmt"
	"io"

	"outlog/internal/admin/intakestate"
	"outlog/internal/base/human"
	"outlog/internal/cli"
	"outlog/internal/cli/terminal"
	runner "outlog/internal/run"
	"outlog/internal/run/installation"
)

// intakeCmd groups the commands for an application's rows that could not be imported.
type intakeCmd struct {
	List intakeListCmd `cmd:"" default:"withargs" help:"List the application's invalid rows. After you have corrected one, \"outlog retry\" reads it again."`
}

type intakeListCmd struct {
	cli.DataDir
	cli.JSONFlag
}

func (c *intakeListCmd) Run(ctx context.Context, out cli.Output, config *runner.Config) error {
	db, err := c.Log().OpenReader(ctx)
	if err != nil {
		return err
	}
	defer db.Close()

	held := []intakestate.HeldRow{}
	if db.IsRunLog() {
		if held, err = intakestate.ListHeld(ctx, db, 0); err != nil {
			return err
		}
	}

	return c.Show(out.Out, heldDocument{held}, func(w io.Writer) error {
		t := terminal.NewTable(w)
		for _, h := range held {
			fmt.Fprintf(t, "%s\t%s\t%s\trow %d of %s\t%d waiting\t%s\n",
				h.EventID, h.State, cli.FormatAggregate(h.AggregateType, h.AggregateID),
				h.Number, human.Printable(installation.Describe(config).Redact(h.Source)), h.Waiting, human.Printable(h.Reason))
		}
		return t.Flush()
	})
}

// heldDocument is the output of list --json.
type heldDocument struct {
	Held []intakestate.HeldRow `json:"held"`
}
