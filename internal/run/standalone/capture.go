package standalone

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"outlog/internal/admin"
	"outlog/internal/admin/capturestate"
	"outlog/internal/admin/serviceclient"
	"outlog/internal/base/human"
	"outlog/internal/cli"
	runner "outlog/internal/run"
	"outlog/internal/run/capture"
	"outlog/store"
)

// captureCmd groups the commands for change data capture.
type captureCmd struct {
	List   captureListCmd   `cmd:"" default:"withargs" help:"List the tables of change data capture (CDC). It shows each table's state, row count and last scan, and why it is waiting."`
	Accept captureAcceptCmd `cmd:"" help:"Confirm a mass deletion, and send its events. outlog holds the deletions back when most of a table's rows are gone."`
	Resend captureResendCmd `cmd:"" help:"Send a snapshot event for every row of a table. Use it to backfill a receiver."`
	Remove captureRemoveCmd `cmd:"" help:"Delete outlog's copy of a table that is no longer captured."`
}

type captureListCmd struct {
	cli.DataDir
	cli.JSONFlag
	cli.TokenFlag
}

func (c *captureListCmd) Run(ctx context.Context, out cli.Output) error {
	db, err := c.Log().OpenReader(ctx)
	if err != nil {
		return err
	}
	defer db.Close()

	tables, err := capturestate.List(ctx, db.Reader())
	if err != nil {
		return err
	}
	owner, err := serviceclient.Owner(db.Path())
	if err != nil {
		return err
	}
	isRunning := owner != nil
	tables = admin.TablesWithHealth(tables, serviceclient.HealthReasons(ctx, owner, c.Token))

	document := map[string]any{"tables": cli.NonNil(tables), "running": isRunning}
	return c.Show(out.Out, document, func(w io.Writer) error {
		if len(tables) == 0 {
			_, err := fmt.Fprintln(w,
				"No table is captured. `outlog init app.db --capture` prints the settings for a file.")
			return err
		}
		return cli.PrintCaptured(w, tables, isRunning, time.Now())
	})
}

// tableArgs has the arguments of each command that changes one captured table.
type tableArgs struct {
	cli.DataDir
	cli.JSONFlag
	Table string `arg:"" help:"Name of the table, as list shows it."`
}

// tableAction changes a captured table. It returns a message for people, and the number of
// affected rows. isRunning reports whether a service owns the log.
type tableAction func(
	ctx context.Context, db *store.Engine, table capturestate.Table, isRunning bool,
) (message string, rows int64, err error)

// apply looks up the table, runs the action on it, and prints the result.
func (c *tableArgs) apply(ctx context.Context, out cli.Output, action tableAction) error {
	db, err := c.Log().OpenWriter(ctx)
	if err != nil {
		return err
	}
	defer db.Close()

	table, err := capturestate.Find(ctx, db.Reader(), c.Table)
	if err != nil {
		return err
	}
	owner, err := serviceclient.Owner(db.Path())
	if err != nil {
		return err
	}

	text, rows, err := action(cli.WithCurrentUser(ctx), db, table, owner != nil)
	if err != nil {
		return err
	}
	return c.Show(out.Out, map[string]any{"table": table.Name, "rows": rows}, func(w io.Writer) error {
		_, err := fmt.Fprintln(w, human.Printable(text))
		return err
	})
}

// whenSentText says when the service carries out a request.
func whenSentText(isRunning bool) string {
	if isRunning {
		return "with the next scan"
	}
	return "after the next start of `outlog run`"
}

type captureAcceptCmd struct {
	tableArgs
	Reason string `placeholder:"TEXT" help:"Reason to record in the history."`
}

func (c *captureAcceptCmd) Run(ctx context.Context, out cli.Output) error {
	return c.apply(ctx, out, c.accept)
}

func (c *captureAcceptCmd) accept(
	ctx context.Context, db *store.Engine, table capturestate.Table, isRunning bool,
) (string, int64, error) {
	rows, err := capturestate.Accept(ctx, db, table.Name, capturestate.AllDeletions, c.Reason)
	message := fmt.Sprintf("accepted the deletion of %s rows of %s; the events are sent %s",
		human.Number(rows), table.Name, whenSentText(isRunning))
	return message, rows, err
}

type captureResendCmd struct {
	tableArgs
	Reason string `placeholder:"TEXT" help:"Reason to record in the history."`
}

func (c *captureResendCmd) Run(ctx context.Context, out cli.Output) error {
	return c.apply(ctx, out, c.resend)
}

func (c *captureResendCmd) resend(
	ctx context.Context, db *store.Engine, table capturestate.Table, isRunning bool,
) (string, int64, error) {
	message := fmt.Sprintf("each row of %s is sent as %s.snapshot %s", table.Name, table.As, whenSentText(isRunning))
	isBlocked := table.Reason != "" && table.State != capturestate.Watching
	if isRunning && isBlocked {
		message += ", but the table is " + string(table.State) + " now: " + table.Reason
	}
	return message, table.Rows, capturestate.Resend(ctx, db, table.Name, c.Reason)
}

type captureRemoveCmd struct{ tableArgs }

func (c *captureRemoveCmd) Run(ctx context.Context, out cli.Output, config *runner.Config) error {
	remove := func(ctx context.Context, db *store.Engine, table capturestate.Table, isRunning bool) (string, int64, error) {
		// While the service is stopped, trust outlog.yaml, which may have changed since the last start.
		isConfigured := table.Listed
		if !isRunning && config != nil && config.File != "" {
			isConfigured = slices.ContainsFunc(config.Capture, func(s capture.Spec) bool {
				return strings.EqualFold(s.Table, table.Name)
			})
		}
		if isConfigured {
			return "", 0, fmt.Errorf("table %s is still captured, and would lose changes without its copy; "+
				"take it out of capture and restart outlog first", table.Name)
		}

		message := fmt.Sprintf("deleted the copy of %s; if the table is captured again, it begins with a first scan",
			table.Name)
		return message, table.Rows, capturestate.Remove(ctx, db, table.Name)
	}
	return c.apply(ctx, out, remove)
}
