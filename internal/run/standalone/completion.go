package standalone

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
	"github.com/posener/complete"
	"github.com/willabides/kongplete"

	"outlog/internal/base/human"
	"outlog/internal/cli"
	"outlog/internal/cli/locate"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/run/installation"
	"outlog/internal/run/settings"
)

// completionCmd prints the shell script for command-line completion. The shell then
// runs this program with the line in the environment; see CompleteLine.
type completionCmd struct {
	Shell string `arg:"" enum:"bash,zsh,fish" help:"bash, zsh or fish."`
}

const (
	bashCompletion = "complete -C %s outlog\n"
	zshCompletion  = `(( $+functions[compdef] )) || { autoload -U compinit && compinit }
autoload -U +X bashcompinit && bashcompinit
` + bashCompletion
	fishCompletion = `function __complete_outlog
    set -lx COMP_LINE (commandline -cp)
    test -z (commandline -ct); and set COMP_LINE "$COMP_LINE "
    %s
end
complete -f -c outlog -a "(__complete_outlog)"
`
)

// Run prints the script. For bash and zsh, the program's path is quoted twice, because they
// evaluate it once in the script and again when they run it.
func (c *completionCmd) Run(out cli.Output) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}

	quotedPath := human.UnixShellQuote(program)
	script := map[string]string{
		"bash": fmt.Sprintf(bashCompletion, human.UnixShellQuote(quotedPath)),
		"zsh":  fmt.Sprintf(zshCompletion, human.UnixShellQuote(quotedPath)),
		"fish": fmt.Sprintf(fishCompletion, quotedPath),
	}[c.Shell]
	_, err = io.WriteString(out.Out, script)
	return err
}

// CompleteLine prints the possible completions of the line in COMP_LINE, and exits.
func (binary) CompleteLine(ctx context.Context, parser *kong.Kong) {
	addSettingPredictors(parser.Model)
	// A hidden command is not offered. But once the user has typed it, its arguments are.
	for _, command := range parser.Model.Children {
		isTyped := strings.Contains(os.Getenv("COMP_LINE"), " "+command.Name+" ")
		command.Hidden = command.Hidden && !isTyped
	}

	kongplete.Complete(parser, kongplete.WithPredictors(map[string]complete.Predictor{
		"dir":      complete.PredictDirs("*"),
		"file":     complete.PredictFiles("*"),
		"consumer": complete.PredictFunc(func(a complete.Args) []string { return consumerNames(ctx, a) }),
	}))
}

// addSettingPredictors lets the shell complete the values of the flags that come from the
// settings table: paths, or the values of a choice.
func addSettingPredictors(app *kong.Application) {
	// Only kong can create a tag with a predictor, so borrow the tags of a dummy grammar.
	var paths struct {
		Dir  string `predictor:"dir"`
		File string `predictor:"file"`
	}
	tags := kong.Must(&paths).Model.Node

	for _, leaf := range app.Leaves(false) {
		if _, ok := leaf.Target.Addr().Interface().(settingsCommand); !ok {
			continue
		}
		for _, r := range slices.Concat(settings.Rows(settings.Run), settings.Rows(settings.Serve)) {
			f := cli.FindFlag(leaf, r.Flag)
			if f == nil {
				continue
			}

			isPath := r.Type == settings.Path || r.Type == settings.File
			switch {
			case isPath && r.Placeholder == "DIR":
				f.Tag = cli.FindFlag(tags, "dir").Tag
			case isPath:
				f.Tag = cli.FindFlag(tags, "file").Tag
			default:
				f.Enum = strings.Join(r.Values, ",")
			}
		}
	}
}

// consumerNames returns the consumers in the directory that a command line refers
// to. It ignores errors: completion cannot show them.
func consumerNames(ctx context.Context, a complete.Args) []string {
	dir := Program().DataDir(cmp.Or(os.Getenv(locate.DirVariable), installation.FindDir()))
	for i, word := range a.Completed {
		if d, ok := strings.CutPrefix(word, "--dir="); ok {
			dir.Dir = d
		} else if word == "--dir" && i+1 < len(a.Completed) {
			dir.Dir = a.Completed[i+1]
		}
	}

	db, err := dir.Log().OpenReader(ctx)
	if err != nil {
		return nil
	}
	defer db.Close()

	names, _ := consumerstate.Names(ctx, db.Reader())
	return names
}
