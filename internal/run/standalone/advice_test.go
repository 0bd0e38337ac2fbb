package standalone

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/cli"
	"outlog/internal/run/settings"
)

var (
	// advisedCommand matches a command line in a message. It ends at a quote or at punctuation.
	advisedCommand = regexp.MustCompile("(?:^|`|<code>)outlog ([a-z][^`<;]*)")
	// otherCommand matches a quoted command line of another program.
	otherCommand    = regexp.MustCompile("`[^`-][^`]*`")
	advisedFlag     = regexp.MustCompile(`(?:^|[\s(` + "`" + `])--([a-z][a-z-]*[a-z])`)
	advisedVariable = regexp.MustCompile(`\bOUTLOG_[A-Z_]*[A-Z]\b`)
	advisedKey      = regexp.MustCompile(`\b(?:nats|upstream|collect)\.[a-z_]+\b|\b(?:[Ss]et|[Aa]dd|[Rr]aise|[Ll]ower|key) ([a-z]+_[a-z_]+)\b|\b([a-z_]+): (?:true|false|beginning|skip|block)\b`)

	prose      = regexp.MustCompile(`[a-z]{2} [a-z]{2}|\(`)
	sqlKeyword = regexp.MustCompile(`\b(SELECT|UPDATE|CREATE|INSERT|PRAGMA)\b`)
)

// TestAdviceExists checks every text of the program: a command line in it uses only flags of that
// command, and a flag, variable or key that it names alone exists for each command that can print
// the text.
func TestAdviceExists(t *testing.T) {
	model := Program().Parser(cli.Output{}).Model
	commands := map[string]*kong.Node{}
	for _, leaf := range model.Leaves(false) {
		commands[cli.CommandName(leaf)] = leaf
		if leaf.Parent.DefaultCmd == leaf {
			commands[leaf.Parent.Name] = leaf
		}
	}
	keys := strings.Fields(strings.ReplaceAll(strings.Join(settings.Keys(), " "), "deliver.NAME.", ""))
	checked := 0
	for file, texts := range messages(t) {
		services, others := commandsThatPrint(file, commands)
		for _, text := range texts {
			for _, m := range advisedCommand.FindAllStringSubmatch(text, -1) {
				words := append(strings.Fields(m[1]), "")
				command := commands[words[0]+" "+words[1]]
				if command == nil {
					command = commands[words[0]]
				}
				for _, f := range advisedFlag.FindAllStringSubmatch(m[1], -1) {
					if command != nil && f[1] != "help" {
						checked++
						assert.NotNil(t, cli.FindFlag(command, f[1]), "%s: %s has no --%s: %s", file, cli.CommandName(command), f[1], text)
					}
				}
			}
			rest := otherCommand.ReplaceAllString(advisedCommand.ReplaceAllString(text, "`outlog"), "")
			for _, f := range advisedFlag.FindAllStringSubmatch(rest, -1) {
				if f[1] == "help" || strings.HasPrefix(text, `cmd:""`) || !prose.MatchString(rest) { // the help of a subcommand, or an argument
					continue
				}
				checked++
				has := func(c *kong.Node) bool { return cli.FindFlag(c, f[1]) != nil }
				for _, s := range services {
					assert.True(t, has(commands[string(s)]), "%s: %s has no --%s: %s", file, s, f[1], text)
				}
				assert.True(t, len(services) > 0 || slices.ContainsFunc(others, has), "%s: none of its commands has --%s: %s", file, f[1], text)
			}
			for _, variable := range advisedVariable.FindAllString(text, -1) {
				for _, s := range services {
					reads := slices.ContainsFunc(settings.Rows(s), func(r *settings.Row) bool { return r.Variable(s) == variable })
					assert.True(t, reads || !strings.Contains(text, " ") || strings.HasPrefix(variable, "OUTLOG_TEST"), "%s: %s does not read %s: %s", file, s, variable, text)
				}
			}
			for _, m := range advisedKey.FindAllStringSubmatch(text, -1) {
				key := m[1] + m[2]
				if key == "" {
					key = m[0]
				}
				assert.True(t, slices.Contains(keys, key) || key == "nats.go", "%s: there is no key %s: %s", file, key, text)
			}
		}
	}
	require.Greater(t, checked, 80)
}

// commandsThatPrint returns the commands that can print the texts of a file. Each of services must have a
// flag that such a text names; if there are no services, one of others must have it.
func commandsThatPrint(file string, commands map[string]*kong.Node) (services []settings.Service, others []*kong.Node) {
	pkg := filepath.Base(filepath.Dir(file))
	switch {
	case slices.Contains([]string{"run", "settings", "deliver", "kind", "network", "mask", "webhook", "command", "pull", "mqtt", "intake", "appfile", "headquarters"}, pkg):
		return []settings.Service{settings.Run}, nil
	case slices.Contains([]string{"store", "outbox", "relay", "broker", "consumer", "node", "fleet", "health", "web", "service"}, pkg):
		return []settings.Service{settings.Run, settings.Serve}, nil
	}
	source, _ := os.ReadFile(file)
	var all []*kong.Node
	for _, c := range commands {
		if all = append(all, c); strings.Contains(string(source), "type "+c.Target.Type().Name()+" struct") {
			others = append(others, c)
		}
	}
	if others == nil {
		return nil, all
	}
	return nil, others
}

// messages returns the texts in the program's Go files, by file. Parts joined by + are one text.
func messages(t *testing.T) map[string][]string {
	texts := map[string][]string{}
	skipped := []string{"testdata", "examples", "tools", "watermill", "chaos", "bench", "release", "released", "testkit", "browser", "ormtest", "simulation"}
	require.NoError(t, filepath.WalkDir(sourceRoot, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && path != sourceRoot && (slices.Contains(skipped, d.Name()) || d.Name()[0] == '.') {
			return filepath.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		ast.Inspect(file, func(n ast.Node) bool {
			e, ok := n.(ast.Expr)
			if !ok || strings.Trim(textOf(e), "X") == "" {
				return true
			}
			if text := textOf(e); !sqlKeyword.MatchString(text) {
				texts[path] = append(texts[path], text)
			}
			return false
		})
		return err
	}))
	return texts
}

const sourceRoot = "../../.."

// textOf returns the text of a string expression, with X for each part that is not a literal.
func textOf(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BasicLit:
		if text, err := strconv.Unquote(e.Value); err == nil && e.Kind == token.STRING {
			return text
		}
	case *ast.BinaryExpr:
		if e.Op == token.ADD {
			return textOf(e.X) + textOf(e.Y)
		}
	}
	return "X"
}
