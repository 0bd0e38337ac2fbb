package cli

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

// overview is what `outlog --help` shows. It fits a screen of 24 lines.
type overview struct {
	description  string // It also begins the man page.
	mainCommands []string
}

var standaloneOverview = overview{
	description: `A transactional outbox for SQLite: this program, or the Go library outlog/node.
Try "outlog demo" (a crash test) or "outlog serve" (an example order service).`,
	mainCommands: []string{
		"init", "check", "run", "reload", "send-test",
		"status", "targets", "deliveries", "explain", "doctor",
		"retry", "discard", "cancel", "resend", "pause", "resume",
	},
}

var carriedOverview = overview{
	description: `Inspect and repair this program's events, whether or not it is running.
The commands call a consumer a target.`,
	mainCommands: []string{
		"status", "targets", "deliveries", "explain", "doctor", "history",
		"retry", "discard", "cancel", "resend", "pause", "resume",
		"check", "backup", "restore", "prune", "verify",
	},
}

func overviewOf(ctx context.Context) overview {
	if isCarried(ctx) {
		return carriedOverview
	}
	return standaloneOverview
}

// helpPrinter returns the printer for --help. Unless showAll is set, it shows only the main
// commands and settings.
func helpPrinter(ctx context.Context, showAll bool) kong.HelpPrinter {
	return func(options kong.HelpOptions, parsed *kong.Context) error {
		command := parsed.Selected()
		if command == nil {
			return printCommands(ctx, parsed.Stdout, parsed.Model, showAll)
		}

		hidden := 0
		if !showAll && !isCarried(ctx) {
			hidden = carrierOf(ctx).Standalone.HideMinorSettings(command)
		}
		err := kong.DefaultHelpPrinter(options, parsed)
		if err != nil {
			return err
		}
		if hidden > 0 {
			_, err = fmt.Fprintf(parsed.Stdout,
				"\n\"outlog help %s --all\" also lists the flags of %d more settings.\n", command.Name, hidden)
		}
		return err
	}
}

// printCommands lists the main commands, or all of them, each with the first sentence of its help.
func printCommands(ctx context.Context, w io.Writer, app *kong.Application, showAll bool) error {
	var text strings.Builder
	fmt.Fprintf(&text, "Usage: outlog <command>\n%s\n", app.Help)

	group := ""
	width := 11
	if showAll {
		width = 15
	}

	for _, parent := range app.Children {
		if !showAll && !slices.Contains(overviewOf(ctx).mainCommands, parent.Name) {
			continue
		}
		for _, command := range commandsToList(parent, showAll) {
			if parent.Group.Title != group {
				if showAll {
					text.WriteString("\n")
				}
				group = parent.Group.Title
				fmt.Fprintln(&text, group)
			}
			summary, _, _ := strings.Cut(command.Help, ". ")
			fmt.Fprintf(&text, "  %-*s %s.\n", width, CommandName(command), strings.TrimSuffix(summary, "."))
		}
	}

	text.WriteString("\n\"outlog <command> --help\" shows examples.")
	if !showAll {
		text.WriteString(" \"outlog help --all\" lists more.")
	}
	_, err := fmt.Fprintln(w, text.String())
	return err
}

// commandsToList returns the entries for a top-level command in the list of commands: none, the
// command itself, or its subcommands.
func commandsToList(command *kong.Node, showAll bool) []*kong.Node {
	switch {
	case command.Hidden:
		return nil
	case showAll && len(command.Children) > 0:
		return command.Leaves(true)
	}
	return []*kong.Node{command}
}
