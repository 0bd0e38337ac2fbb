package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/alecthomas/kong"
)

// manCmd writes a manual page for the program and one for each of its commands.
type manCmd struct {
	Dir string `arg:"" predictor:"dir" help:"Directory for the pages. It is created if it is missing."`
}

// Run writes the pages.
func (c *manCmd) Run(ctx context.Context, out Output) error {
	app := carrierOf(ctx).Parser(out)
	if err := os.MkdirAll(c.Dir, 0o755); err != nil {
		return err
	}

	pages := map[string]func(io.Writer){"outlog": func(w io.Writer) { writeManOverview(w, app.Model) }}
	for _, leaf := range app.Model.Leaves(true) {
		name := "outlog-" + strings.ReplaceAll(CommandName(leaf), " ", "-")
		pages[name] = func(w io.Writer) { writeManPage(w, leaf) }
	}

	for name, write := range pages {
		f, err := os.Create(filepath.Join(c.Dir, name+".1"))
		if err != nil {
			return err
		}
		fmt.Fprintf(f, ".TH %s 1 \"\" \"outlog %s\"\n",
			escapeRoff(strings.ToUpper(name)), escapeRoff(ReadVersions().Version))
		write(f)
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			return err
		}
	}

	_, err := fmt.Fprintf(out.Out, "%d pages\n", len(pages))
	return err
}

func writeManOverview(w io.Writer, app *kong.Application) {
	fmt.Fprint(w, ".SH NAME\noutlog \\- a transactional outbox in one process\n")
	fmt.Fprint(w, ".SH SYNOPSIS\n.B outlog\n.I command\n")
	fmt.Fprintf(w, ".SH DESCRIPTION\n%s\n", escapeRoff(app.Help))

	fmt.Fprint(w, ".SH COMMANDS\n")
	for _, leaf := range app.Leaves(true) {
		fmt.Fprintf(w, ".TP\n.B %s\n%s\n", escapeRoff(CommandName(leaf)), escapeRoff(leaf.Help))
	}
	fmt.Fprint(w, ".SH EXIT STATUS\n0 for success, 1 for a failure, 2 for wrong usage.\n")
}

func writeManPage(w io.Writer, leaf *kong.Node) {
	command := CommandName(leaf)
	fmt.Fprintf(w, ".SH NAME\noutlog\\-%s \\- %s\n",
		escapeRoff(strings.ReplaceAll(command, " ", "-")), escapeRoff(strings.TrimSuffix(leaf.Help, ".")))
	fmt.Fprintf(w, ".SH SYNOPSIS\n%s\n.SH OPTIONS\n",
		escapeRoff("outlog "+command+strings.TrimPrefix(leaf.Summary(), leaf.Path())))

	for _, p := range leaf.Positional {
		fmt.Fprintf(w, ".TP\n.I %s\n%s\n", escapeRoff(p.Summary()), escapeRoff(p.Help))
	}
	for _, group := range leaf.AllFlags(true) {
		for _, f := range group {
			fmt.Fprintf(w, ".TP\n.B %s\n%s\n", escapeRoff(f.String()), escapeRoff(cmp.Or(f.Help, "See outlog(1).")))
			// A setting has no Tag.Envs, because its help text already names its variable.
			for _, variable := range f.Tag.Envs {
				fmt.Fprintf(w, "Also the variable %s.\n", escapeRoff(variable))
			}
		}
	}

	fmt.Fprint(w, ".SH EXAMPLES\n.nf\n")
	for _, line := range Examples[command] {
		fmt.Fprintln(w, escapeRoff(line))
	}
	fmt.Fprint(w, ".fi\n.SH SEE ALSO\n.BR outlog (1)\n")
}

// escapeRoff escapes text for a man page, so that roff does not mistake it for a command, and
// so that its hyphens can be pasted into a shell.
func escapeRoff(text string) string {
	text = strings.NewReplacer(`\`, `\e`, "-", `\-`, "\n", " ").Replace(text)
	if strings.HasPrefix(text, ".") || strings.HasPrefix(text, "'") {
		return `\&` + text
	}
	return text
}
