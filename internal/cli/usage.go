package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"outlog/internal/base/suggest"
	"outlog/internal/fleet"
)

// This file explains a command line that cannot be parsed. kong's errors have no types, so they
// are recognized by their text.

// reportUsageError prints how the command is used, followed by the mistake. If the user has given
// no command, or one for which there is no suggestion, it lists the main commands.
func reportUsageError(ctx context.Context, parser *kong.Kong, err error, out Output) int {
	mistake := explainUsageError(ctx, err)

	parser.Stdout = out.Err
	if parseErr, ok := errors.AsType[*kong.ParseError](err); ok {
		if len(parseErr.Context.Args) == 0 {
			_ = printCommands(ctx, out.Err, parser.Model, false)
			return ExitUsage
		}
		if parseErr.Context.Selected() == nil && mistake.advice == "" {
			_ = printCommands(ctx, out.Err, parser.Model, false)
		} else {
			_ = kong.DefaultShortHelpPrinter(kong.HelpOptions{}, parseErr.Context)
		}
	}

	fmt.Fprintf(out.Err, "\noutlog: %s\n", mistake)
	return ExitUsage
}

// usageMistake says what is wrong with a command line, and what to do if that is known.
type usageMistake struct {
	problem string
	advice  string
}

func (m usageMistake) String() string {
	if m.advice == "" {
		return m.problem
	}
	return m.problem + "; " + m.advice
}

// kongSuggestion matches kong's own guess. It accepts any word within two edits, and so would
// answer tail with trim.
var kongSuggestion = regexp.MustCompile(`, did you mean (one of )?".*"\?$`)

// explainUsageError rewords an error of the parser, and adds advice.
func explainUsageError(ctx context.Context, err error) usageMistake {
	problem := kongSuggestion.ReplaceAllString(fleet.HideTokens(err.Error()), "")
	if message := firstHint(missingValueMessages, problem); message != "" {
		return usageMistake{problem: message}
	}
	if advice := firstHint(usageHints, problem); advice != "" {
		return usageMistake{problem, advice}
	}

	parseErr, ok := errors.AsType[*kong.ParseError](err)
	if !ok {
		return usageMistake{problem: problem}
	}
	parsed := parseErr.Context
	if parsed.Selected() != nil {
		return usageMistake{problem, adviceWithinCommand(parsed, problem)}
	}

	if word, ok := strings.CutPrefix(problem, "unexpected argument "); ok {
		if word == "check" && lacksCommand(ctx, word) {
			return usageMistake{"this program does not have the command check",
				"only a command.Program can rehearse its start, and `outlog doctor` examines the log"}
		}
		if lacksCommand(ctx, word) {
			return usageMistake{"this program does not have the command " + strings.Replace(word, "help-", "help ", 1),
				"only the separate outlog binary has it, and it does not apply to a Go program"}
		}
		advice := suggest.Advice(word, suggestableCommands(parsed.Model.Node), CommandSynonyms)
		return usageMistake{"unknown command " + word, advice}
	}
	if strings.HasPrefix(problem, "unknown flag ") && len(parsed.Args) > 1 {
		return usageMistake{problem, "write the command first, and then its flags"}
	}
	return usageMistake{problem: problem}
}

// adviceWithinCommand returns advice for a mistake that follows a valid command, or "".
func adviceWithinCommand(parsed *kong.Context, problem string) string {
	command := parsed.Selected()
	hint := firstHint(commandHints, CommandName(command)+": "+problem)

	if flag, ok := strings.CutPrefix(problem, "unknown flag "); ok {
		return cmp.Or(suggest.Advice(flag, flagNames(command), flagSynonyms), hint)
	}

	// For an unknown subcommand, kong selects the group's default subcommand if it has one.
	group := command
	if command.Parent.DefaultCmd == command && !slices.Contains(parsed.Args, command.Name) {
		group = command.Parent
	}
	word, isUnexpected := strings.CutPrefix(problem, "unexpected argument ")
	if !isUnexpected || len(group.Children) == 0 {
		return hint
	}
	suggestion := suggest.Advice(word, suggestableCommands(group), subcommandSynonyms)
	return cmp.Or(suggestion, hint, fmt.Sprintf("`outlog %s --help` lists the subcommands", group.Name))
}

// suggestableCommands returns the names of a node's commands, except the hidden and the
// destructive ones.
func suggestableCommands(parent *kong.Node) (names []string) {
	for _, command := range parent.Children {
		isHidden := parent.Hidden || command.Hidden
		if !isHidden && !slices.Contains(DestructiveCommands, CommandName(command)) {
			names = append(names, command.Name)
		}
	}
	return names
}

// flagNames returns the visible flags of a command, with their dashes.
func flagNames(command *kong.Node) (names []string) {
	for _, flag := range slices.Concat(command.AllFlags(true)...) {
		names = append(names, "--"+flag.Name)
	}
	return names
}

// usageHint is a text for the parser's errors that match a regular expression. In the text, $1
// stands for the first group.
type usageHint struct {
	pattern string
	text    string
}

// firstHint returns the text of the first hint that matches a problem, or "".
func firstHint(hints []usageHint, problem string) string {
	for _, hint := range hints {
		pattern := regexp.MustCompile(hint.pattern)
		if match := pattern.FindString(problem); match != "" {
			return pattern.ReplaceAllString(match, hint.text)
		}
	}
	return ""
}

// missingValueMessages replace the parser's errors about a flag without a value.
var missingValueMessages = []usageHint{
	{`^(--since|--until): expected \w+ value but got "-(\d\w*)"`, "$1 counts back from now; write $1 $2"},
	{`^(--\S+): expected \w+ value but got "(-.*)" \(\w+ flag\)`, "$1 needs a value; if $2 is that value, write $1=$2"},
	{`^(--\S+): expected \w+ value but got "EOL"`, "$1 needs a value"},
}

// usageHints apply to all commands.
var usageHints = []usageHint{
	{`^--for .* but got "(?i:sqlalchemy)"$`, "for SQLAlchemy, write --for alembic"},
	{`^(unknown flag -+(config|c|f)|unexpected argument \S+\.ya?ml)$`, "name the configuration with --file"},
	{`^unexpected argument \S+\.(db|sqlite3?)$`, "name the application's file with --db"},
	{`^unexpected argument \S+\.outlog/?$`, "name the data directory with --dir"},
}

// commandHints apply to single commands. They match "COMMAND: PROBLEM".
var commandHints = []usageHint{
	{`^(events|deliveries|\w+ list): unexpected argument (redrive|replay)$`, replayAdvice},
	{`^events: unexpected argument (tail|follow)$`, "write --follow"},
	{`^deliveries: (?:unknown flag --|unexpected argument )(failing|dead|waiting|delivered)$`, "write --state $1"},
	{`^deliveries: unexpected argument`, "name a target with --target"},
	{`^(pause|resume): unknown flag --target`, "write the target's name without the flag"},
	{`^targets list: unexpected argument (pause|resume)$`, "write `outlog $1 NAME`"},
	{`^targets list: unexpected argument (add|create)$`, "add the target to outlog.yaml, and run `outlog reload`"},
	{
		`^targets list: unexpected argument`,
		"`outlog targets --help` lists the subcommands; to list the events of one target, see `outlog deliveries --help`",
	},
	{
		`^((status|doctor|history): unexpected argument|(status|doctor|history|events): unknown flag --target)`,
		"it covers all targets; to list the events of one target, see `outlog deliveries --help`",
	},
	{
		`^(retry|discard): unknown flag --status`,
		"select the events of one response with --fingerprint; see `outlog deliveries --help`",
	},
}

// UsageAdvice returns what to do about a problem that the parser could have reported for any command, or "".
func UsageAdvice(problem string) string { return firstHint(usageHints, problem) }
