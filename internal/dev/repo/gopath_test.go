package repo

import (
	"go/ast"
	"go/format"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// shopExample has the last stage of the program that the Go path builds, and runs its tests.
const shopExample = "examples/shop"

// These are the sentences with which a page changes the shop. In the patterns, ' stands for a backtick.
const (
	saveOrAddStep = `(Save this as|Add this to) '([^']+)'[^\n]*:\n\n'''\w+\n((?s:.*?))'''`
	replaceStep   = `In '([^']+)', replace '([^']+)' with '([^']+)'`
)

var shopStep = regexp.MustCompile(strings.ReplaceAll(saveOrAddStep+"|"+replaceStep, "'", "`"))

// shopStage is the reader's folder at the end of a page.
type shopStage struct {
	page  string
	files map[string]string // name → text
}

// shopStages follows the pages of the Go path as a reader does.
func shopStages(t *testing.T) (stages []shopStage) {
	t.Helper()
	texts := documents(t)
	files := map[string]string{}
	for _, page := range []string{"quickstart.md", "appending.md", "consumers.md", "testing.md", "embedding.md"} {
		steps := shopStep.FindAllStringSubmatch(texts["docs/go/"+page], -1)
		require.NotEmpty(t, steps, "%s does not extend the shop", page)

		for _, step := range steps {
			switch verb, name, code := step[1], step[2], step[3]; verb {
			case "Save this as":
				files[name] = code
			case "Add this to":
				files[name] += "\n" + code
			default:
				name, old, replacement := step[4], step[5], step[6]
				require.Equal(t, 1, strings.Count(files[name], old), "%s: %s must have %s once", page, name, old)
				files[name] = strings.Replace(files[name], old, replacement, 1)
			}
		}
		stages = append(stages, shopStage{page, maps.Clone(files)})
	}
	return stages
}

// TestGoPathBuildsTheShop: after each page, the reader has a formatted program without type errors.
// The test links no binary, because each would take seconds.
func TestGoPathBuildsTheShop(t *testing.T) {
	fset := token.NewFileSet()
	config := types.Config{Importer: importer.ForCompiler(fset, "gc", shopExportData(t))}

	for _, stage := range shopStages(t) {
		t.Run(stage.page, func(t *testing.T) {
			var parsed []*ast.File
			for name, text := range stage.files {
				if !strings.HasSuffix(name, ".go") {
					continue
				}
				file, err := parser.ParseFile(fset, name, text, 0)
				require.NoError(t, err)
				parsed = append(parsed, file)

				formatted, err := format.Source([]byte(text))
				require.NoError(t, err)
				require.Equal(t, string(formatted), text, "%s is not formatted", name)
			}

			program, err := config.Check("main", fset, parsed, nil)
			require.NoError(t, err)
			require.NotNil(t, program.Scope().Lookup("main"))
		})
	}
}

// shopExportData returns a function that opens the compiled form of a package which the example or its tests import.
func shopExportData(t *testing.T) importer.Lookup {
	t.Helper()
	goList := func(args ...string) string {
		cmd := exec.CommandContext(t.Context(), "go", append([]string{"list"}, args...)...)
		cmd.Stderr = t.Output()
		out, err := cmd.Output()
		require.NoError(t, err)
		return string(out)
	}
	imports := strings.Fields(goList("-f", `{{join .Imports " "}} {{join .TestImports " "}}`, "./"+shopExample))

	exportFiles := map[string]string{}
	for line := range strings.Lines(goList(append([]string{"-export", "-f", "{{.ImportPath}} {{.Export}}"}, imports...)...)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		exportFiles[path] = file
	}
	return func(path string) (io.ReadCloser, error) { return os.Open(exportFiles[path]) }
}

// TestGoPathEndsAtTheExample: the example has exactly the files of the last stage, and more tests.
func TestGoPathEndsAtTheExample(t *testing.T) {
	stages := shopStages(t)
	want := stages[len(stages)-1].files

	entries, err := os.ReadDir(shopExample)
	require.NoError(t, err)
	got := map[string]string{}
	for _, entry := range entries {
		name := entry.Name()
		if want[name] == "" && strings.HasSuffix(name, "_test.go") {
			continue
		}
		text, err := os.ReadFile(shopExample + "/" + name)
		require.NoError(t, err)
		got[name] = string(text)
	}

	require.Equal(t, want, got, "change %s and the pages in docs/go together", shopExample)
}
