package cli

import (
	"fmt"
	"io"
	"log/slog"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	runner "outlog/internal/run"
)

// configCmd takes the flags of serve, so that `outlog config` with the same
// arguments shows what serve makes of them.
type configCmd struct {
	jsonFlag
	File   string `placeholder:"FILE" help:"Show this configuration of outlog run instead."`
	Schema bool   `help:"Print the JSON Schema of such a file, for editors."`
	serveFlags
}

// settingDocument is one setting of serve.
type settingDocument struct {
	Name        string `json:"name"` // the flag, without dashes
	Value       any    `json:"value"`
	Source      string `json:"source"`      // default, flag, environment
	Environment string `json:"environment"` // the variable that sets it
}

// configDocument is the output of config.
type configDocument struct {
	Settings []settingDocument `json:"settings"` // in the order of serve --help
}

// Run prints the settings, one per line or as JSON.
func (c *configCmd) Run(line *kong.Context, out output) error {
	switch {
	case c.Schema:
		_, err := io.WriteString(out.Out, runner.Schema)
		return err
	case c.File != "":
		return c.showFile(out)
	}
	d := configDocument{effective(line)}
	return printSettings(out.Out, c.JSON, d, d.Settings)
}

// showFile prints what run takes from a configuration file.
func (c *configCmd) showFile(out output) error {
	config, err := runner.Read(c.File)
	if err != nil {
		return err
	}
	settings := config.Settings()
	return printSettings(out.Out, c.JSON, map[string]any{"settings": settings}, settings)
}

func printSettings[T any](w io.Writer, asJSON bool, document any, settings []T) error {
	if asJSON {
		return writeJSON(w, document)
	}
	rows := make([]string, len(settings))
	for i, s := range settings {
		var row strings.Builder
		if err := writeJSON(&row, s); err != nil {
			return err
		}
		rows[i] = "  " + strings.TrimSuffix(row.String(), "\n")
	}
	_, err := fmt.Fprintf(w, "{\"settings\": [\n%s\n]}\n", strings.Join(rows, ",\n"))
	return err
}

// effective are the settings of the command line, each with its source.
func effective(line *kong.Context) (list []settingDocument) {
	for _, f := range line.Selected().Flags {
		if f.Name == "json" || f.Name == "file" || f.Name == "schema" {
			continue
		}
		s := settingDocument{Name: f.Name, Value: shown(f), Source: "default", Environment: f.Tag.Envs[0]}
		if _, ok := os.LookupEnv(s.Environment); ok {
			s.Source = "environment"
		}
		if slices.ContainsFunc(line.Path, func(p *kong.Path) bool { return p.Flag == f }) {
			s.Source = "flag"
		}
		list = append(list, s)
	}
	return list
}

// shown is a flag's value without secrets.
func shown(f *kong.Flag) any {
	switch v := f.Target.Interface().(type) {
	case time.Duration:
		return v.String()
	case slog.Level:
		return strings.ToLower(v.String())
	case string:
		switch {
		case strings.HasSuffix(f.Name, "token") && v != "":
			return "(set)"
		case strings.HasSuffix(f.Name, "url"):
			return withoutSecrets(v)
		}
		return v
	default:
		return v
	}
}

// withoutSecrets is a list of URLs without users and passwords. A value that is not a valid
// URL is not shown: its password may be anywhere.
func withoutSecrets(urls string) string {
	list := strings.Split(urls, ",")
	for i, s := range list {
		u, err := url.Parse(strings.TrimSpace(s))
		switch {
		case s == "":
		case err != nil || u.Host == "":
			list[i] = "(not a URL)"
		default:
			list[i] = (&url.URL{Scheme: u.Scheme, Host: u.Host}).String()
		}
	}
	return strings.Join(list, ",")
}
