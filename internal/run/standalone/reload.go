package standalone

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"outlog/internal/admin/serviceclient"
	"outlog/internal/base/human"
	"outlog/internal/cli"
	"outlog/internal/cli/terminal"
	"outlog/internal/scheduled"
)

// reloadCmd makes a running `outlog run` read its configuration again.
type reloadCmd struct {
	cli.DataDir
	cli.JSONFlag
}

// Run requests a reload, and waits for the result. The service reads the file itself, with its
// own variables and permissions.
func (c *reloadCmd) Run(ctx context.Context, out cli.Output) error {
	db, err := c.Log().OpenReader(ctx)
	if err != nil {
		return err
	}
	prog, err := cli.ProgramOf(ctx, db)
	_ = db.Close()
	if err != nil {
		return err
	}
	if !prog.IsRun {
		return fmt.Errorf("the log in %s does not belong to `outlog run`, so it has no configuration to reload; "+
			"restart its program instead", c.Log().Folder())
	}

	result, err := serviceclient.RequestReload(ctx, c.Log().Folder())
	switch {
	case err != nil:
		return err
	case result.Error != "":
		return fmt.Errorf("the previous configuration is still in use: %s", result.Error)
	case c.JSON:
		return terminal.WriteJSON(out.Out, result)
	}

	for _, warning := range result.Warnings {
		out.Note(c.HintDir(), "warning: "+human.Printable(warning))
	}
	text := "the configuration was reloaded"
	addLine := func(label string, targets []string) {
		if len(targets) > 0 {
			text += "\n" + label + ": " + human.Printable(strings.Join(targets, ", "))
		}
	}
	addLine("added", result.Added)
	addLine("changed", result.Changed)
	addLine("removed", result.Removed)
	addLine("unchanged", result.Unchanged)
	for _, name := range slices.Sorted(maps.Keys(result.RenamedFrom)) {
		text += "\n" + human.Printable(result.RenamedFrom[name]+" was renamed to "+name)
	}
	for _, name := range slices.Sorted(maps.Keys(result.Schedules)) {
		text += "\nschedule " + name + " runs next on " + result.Schedules[name].Format(scheduled.TimeLayout)
	}

	_, err = fmt.Fprintln(out.Out, text)
	return err
}
