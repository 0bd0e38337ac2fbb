package standalone

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"outlog/internal/admin"
	"outlog/internal/admin/serviceclient"
	"outlog/internal/base/human"
	"outlog/internal/cli"
	"outlog/internal/cli/terminal"
	runner "outlog/internal/run"
	"outlog/internal/run/installation"
	"outlog/internal/run/intake"
	"outlog/store"
)

// tenantsCmd groups the commands for tenants. Each file that matches a pattern in the setting
// database is one tenant.
type tenantsCmd struct {
	List   tenantsListCmd   `cmd:"" default:"withargs" help:"List the tenants. It shows each tenant's state and number of events, and any reason why its file is not read."`
	Accept tenantsAcceptCmd `cmd:"" help:"Start reading a file that outlog has held back as a copy. All its rows are sent. But if the original file is gone, outlog continues where it stopped in the original."`
	Close  tenantsCloseCmd  `cmd:"" help:"Prepare the deletion of a tenant's file. It returns when outlog has imported the last rows, released the file and removed the tenant."`
	Remove tenantsRemoveCmd `cmd:"" help:"Confirm that a tenant's file was deleted permanently. Its imported events are still delivered."`
}

type tenantsListCmd struct {
	cli.DataDir
	cli.JSONFlag
	cli.TokenFlag
}

func (c *tenantsListCmd) Run(ctx context.Context, out cli.Output, config *runner.Config) error {
	if err := checkMayHaveTenants(ctx, c.DataDir); err != nil {
		return err
	}

	db, err := c.Log().OpenReader(ctx)
	if err != nil {
		return err
	}
	defer db.Close()

	stored, err := intake.ListTenants(ctx, db)
	if err != nil {
		return err
	}
	owner, err := serviceclient.Owner(db.Path())
	if err != nil {
		return err
	}
	redactPath := func(path string) string { return installation.Describe(config).Redact(path) }
	tenants := runner.TenantsWithHealth(stored, serviceclient.HealthReasons(ctx, owner, c.Token), redactPath)

	return c.Show(out.Out, map[string]any{"tenants": tenants, "running": owner != nil}, func(w io.Writer) error {
		if len(tenants) == 0 {
			_, err := fmt.Fprintln(w, "There is no tenant. If the key database has a pattern such as tenants/*.db, "+
				"each matching file is a tenant.")
			return err
		}
		if owner == nil {
			fmt.Fprintln(out.Err, "outlog is not running, so these are the states of its last run.")
		}

		t := terminal.NewList(w)
		fmt.Fprintln(t, "TENANT\tSTATE\tEVENTS\tNOTE")
		for _, tenant := range tenants {
			isHealthy := tenant.State == intake.Following || tenant.State == intake.Waiting
			fmt.Fprintf(t, "%s\t%s\t%s\t%s%s\n", human.Printable(tenant.Name), tenant.State,
				human.Number(tenant.Events), human.Printable(tenant.Reason), cli.AlarmIf(!isHealthy))
		}
		return t.Flush()
	})
}

// checkMayHaveTenants refuses the log of a Go program.
func checkMayHaveTenants(ctx context.Context, d cli.DataDir) error {
	if cli.BelongsToGoProgram(ctx, d.Log()) {
		return cli.GoProgramError(d.Log(), "it has no tenants")
	}
	return nil
}

// tenantArgs has the arguments of each command that changes tenants.
type tenantArgs struct {
	cli.DataDir
	cli.JSONFlag
	Names  []string `arg:"" name:"tenant" help:"Names of the tenants, as list shows them."`
	Reason string   `placeholder:"TEXT" help:"Reason to record in the history."`
}

// tenantAction is a change to some tenants, and how to report it.
type tenantAction struct {
	run func(ctx context.Context, db *store.Engine, names []string, reason string) error
	// message is printed after each tenant's name.
	message string
	// reportsUnfinished adds how many of each tenant's events are still unfinished.
	reportsUnfinished bool
}

// changedTenantsDocument is the output of tenants accept, close and remove.
type changedTenantsDocument struct {
	Tenants    []string         `json:"tenants"`
	Unfinished map[string]int64 `json:"unfinished,omitempty"`
}

// apply runs an action, and prints a line for each tenant.
func (c *tenantArgs) apply(ctx context.Context, out cli.Output, action tenantAction) error {
	if err := checkMayHaveTenants(ctx, c.DataDir); err != nil {
		return err
	}

	db, err := c.Log().OpenWriter(ctx)
	if err != nil {
		return err
	}
	defer db.Close()

	if err := action.run(cli.WithCurrentUser(ctx), db, c.Names, c.Reason); err != nil {
		return err
	}

	d := changedTenantsDocument{Tenants: c.Names, Unfinished: map[string]int64{}}
	if action.reportsUnfinished {
		for _, name := range c.Names {
			if d.Unfinished[name], err = admin.CountUnfinished(ctx, db, name); err != nil {
				return err
			}
		}
	}

	return c.Show(out.Out, d, func(w io.Writer) error {
		for _, name := range c.Names {
			fmt.Fprint(w, human.Printable(name), " ", action.message)
			if n := d.Unfinished[name]; n > 0 {
				fmt.Fprintf(w, "; %s unfinished, and will be dead if a new tenant takes the name first",
					human.Count(n, "event is", "events are"))
			} else if action.reportsUnfinished {
				fmt.Fprint(w, "; none of its events is unfinished")
			}
			fmt.Fprintln(w)
		}
		return nil
	})
}

type tenantsAcceptCmd struct{ tenantArgs }

func (c *tenantsAcceptCmd) Run(ctx context.Context, out cli.Output) error {
	return c.apply(ctx, out, tenantAction{
		run:     intake.AcceptTenants,
		message: "is accepted; outlog reads its file within seconds, or at its next start",
	})
}

type tenantsCloseCmd struct{ tenantArgs }

func (c *tenantsCloseCmd) Run(ctx context.Context, out cli.Output) error {
	closeTenants := func(ctx context.Context, db *store.Engine, names []string, reason string) error {
		owner, err := serviceclient.Owner(db.Path())
		if err != nil {
			return err
		}
		if owner == nil {
			return errors.New("outlog is not running, so it cannot import the last rows; keep the file, and start outlog")
		}
		return intake.CloseTenants(ctx, db, names, reason)
	}

	return c.apply(ctx, out, tenantAction{
		run:               closeTenants,
		message:           "is closed, and its file can be deleted",
		reportsUnfinished: true,
	})
}

type tenantsRemoveCmd struct{ tenantArgs }

func (c *tenantsRemoveCmd) Run(ctx context.Context, out cli.Output) error {
	removeTenants := func(ctx context.Context, db *store.Engine, names []string, reason string) error {
		tenants, err := intake.ListTenants(ctx, db)
		if err != nil {
			return err
		}
		for _, t := range tenants {
			if slices.Contains(names, t.Name) && intake.HasStrayWAL(t.File) {
				out.Note(c.HintDir(), "the file of "+human.Printable(t.Name)+" is gone. "+intake.StrayWALWarning)
			}
		}
		return intake.RemoveTenants(ctx, db, names, reason)
	}

	return c.apply(ctx, out, tenantAction{run: removeTenants, message: "is removed", reportsUnfinished: true})
}
