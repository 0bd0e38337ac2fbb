package standalone

import (
	"context"
	"fmt"
	"io"
	"strings"

	"outlog/internal/base/human"
	"outlog/internal/cli"
	"outlog/internal/cli/locate"
	"outlog/internal/cli/terminal"
	"outlog/internal/run/settings"
)

// configCmd prints the effective settings. It accepts the flags of run and serve, so that users
// can see their effect.
type configCmd struct {
	cli.JSONFlag
	Schema bool `help:"Print the JSON Schema of outlog.yaml instead, for editors."`
	anyServiceFlags
}

// configDocument is the output of config.
type configDocument struct {
	Settings []settings.Setting `json:"settings"`
}

// Run prints the settings as JSON, one per line unless --json is given.
func (c *configCmd) Run(ctx context.Context, out cli.Output) error {
	if c.Schema {
		_, err := io.WriteString(out.Out, settings.Schema())
		return err
	}
	if log, found := findGoProgram(ctx, c.request()); found {
		return cli.GoProgramError(log, "its options are in its code, so it has no settings to show")
	}

	config, err := c.loadSettings()
	if config == nil || isUsageError(err) {
		return err
	}
	if err != nil {
		if c.File != "" {
			return err
		}
		// Continue, because doctor recommends this command for finding the source of an invalid value.
		fmt.Fprintf(out.Err, "outlog: warning: %s\n", human.Printable(strings.ReplaceAll(err.Error(), "\n", "; ")))
	}
	if config.Service() == settings.Serve && !locate.HasLog(config.Dir) {
		fmt.Fprintln(out.Err, "outlog: no outlog.yaml and no log was found, "+
			"so these are the settings of the example, `outlog serve`; --file names a configuration")
	}

	list := config.Settings()
	if c.JSON {
		return terminal.WriteJSON(out.Out, configDocument{list})
	}

	rows := make([]string, len(list))
	for i, s := range list {
		var row strings.Builder
		if err := terminal.WriteJSON(&row, s); err != nil {
			return err
		}
		rows[i] = "  " + strings.TrimSuffix(row.String(), "\n")
	}
	_, err = fmt.Fprintf(out.Out, "{\"settings\": [\n%s\n]}\n", strings.Join(rows, ",\n"))
	return err
}
