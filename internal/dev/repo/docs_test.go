package repo

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/outbox"
)

// documents returns the pages whose claims are tested here. A new page in docs/, or a new
// package's README.md, is found without a change to this file.
func documents(t *testing.T) map[string]string {
	t.Helper()
	names := []string{"README.md", "ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"}
	for _, pattern := range []string{"docs/*.md", "docs/*/*.md", "*/README.md", "clients/*/README.md", "examples/tutorials/*.md", "internal/*/README.md", "internal/*/*/*.md"} {
		found, err := filepath.Glob(pattern)
		require.NoError(t, err)
		names = append(names, found...)
	}
	texts := map[string]string{}
	for _, name := range names {
		b, err := os.ReadFile(name)
		require.NoError(t, err)
		texts[name] = string(b)
	}
	return texts
}

// goFiles are the module's Go files, from testdata aside.
func goFiles(t *testing.T) []string {
	t.Helper()
	var files []string
	require.NoError(t, filepath.WalkDir(".", func(path string, d os.DirEntry, err error) error {
		if err == nil && d.IsDir() && path != "." && (d.Name()[0] == '.' || d.Name() == "testdata" || d.Name() == "tools" || d.Name() == "node_modules") {
			return filepath.SkipDir
		}
		if strings.HasSuffix(path, ".go") {
			files = append(files, path)
		}
		return err
	}))
	return files
}

// TestCodeInManualRuns: each block of Go in README.md and the manual is part of an example
// that a package runs, or at least compiles, or of a stage that TestGoPathBuildsTheShop checks.
func TestCodeInManualRuns(t *testing.T) {
	examples := ""
	for _, file := range goFiles(t) {
		if name := filepath.Base(file); strings.HasSuffix(name, "example_test.go") || name == "guide_test.go" || file == "examples/quickstart/main.go" {
			b, err := os.ReadFile(file)
			require.NoError(t, err)
			examples += unindented(strings.ReplaceAll(string(b), "testdata/", "")) // where the examples have their files
		}
	}
	for _, stage := range shopStages(t) {
		for _, text := range stage.files {
			examples += unindented(text)
		}
	}
	blocks := 0
	for page, text := range documents(t) {
		if page != "README.md" && !strings.HasPrefix(page, "docs/") {
			continue
		}
		for _, block := range regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(text, -1) {
			blocks++
			assert.True(t, strings.Contains(examples, unindented(block[1])), "%s: no example_test.go contains this block:\n%s", page, block[1])
		}
	}
	require.Greater(t, blocks, 10)
}

// unindented is a text without white space at the beginning of its lines.
func unindented(text string) string {
	return regexp.MustCompile(`(?m)^[ \t]+`).ReplaceAllString(text, "")
}

// TestNamedTestsExist: every test that a document or a comment names is there;
// one that is named with its package is in that package.
func TestNamedTestsExist(t *testing.T) {
	defined := map[string][]string{} // name → packages
	texts := documents(t)
	for _, file := range goFiles(t) {
		b, err := os.ReadFile(file)
		require.NoError(t, err)
		if strings.HasSuffix(file, "_test.go") {
			for _, m := range regexp.MustCompile(`(?m)^func ((?:Test|Fuzz|Benchmark)\w+)\(`).FindAllSubmatch(b, -1) {
				defined[string(m[1])] = append(defined[string(m[1])], filepath.Base(filepath.Dir(file)))
			}
		}
		for line := range strings.Lines(string(b)) {
			if _, comment, ok := strings.Cut(line, "//"); ok && !strings.HasSuffix(file, "_test.go") && !strings.HasPrefix(comment, "go:") {
				texts[file] += comment
			}
		}
	}
	texts["schema.sql"] = readSchemaFiles(t)
	for _, page := range []string{"docs/guide/08-tests.md", "clients/python/README.md", "examples/tutorials/django.md", "examples/tutorials/fastapi.md"} {
		texts[page] = strings.NewReplacer("TestCase", "", "TestClient", "").Replace(texts[page]) // classes of unittest, Django and FastAPI
	}
	for name, text := range texts {
		for _, m := range regexp.MustCompile(`(?:\b([a-z]+)\.)?\b((?:Test|Fuzz|Benchmark)[A-Z]\w+)`).FindAllStringSubmatch(text, -1) {
			pkg, test := m[1], m[2]
			if assert.NotEmpty(t, defined[test], "%s names %s, which does not exist", name, test) && pkg != "" {
				assert.Contains(t, defined[test], pkg, "%s says that %s is in %s", name, test, pkg)
			}
		}
	}
}

// TestPromisesHaveTests: each promise of docs/reference/guarantees.md has a section in internal/dev/README.md
// that names its tests.
func TestPromisesHaveTests(t *testing.T) {
	texts := documents(t)
	promises := regexp.MustCompile(`(?m)^\| \*\*(G\d [^*]+)\*\*`).FindAllStringSubmatch(texts["docs/reference/guarantees.md"], -1)
	require.Len(t, promises, 5)
	for _, m := range promises {
		_, section, _ := strings.Cut(texts["internal/dev/README.md"], "\n## "+m[1]+"\n")
		section, _, _ = strings.Cut(section, "\n#")
		assert.Regexp(t, `[a-z]+\.Test[A-Z]\w+`, section, "internal/dev/README.md names no test for %s", m[1])
	}
}

// TestIndexListsEveryPage: a reader can reach each page of the manual from docs/README.md, directly
// or through the index of the page's folder.
func TestIndexListsEveryPage(t *testing.T) {
	texts := documents(t)
	for page := range texts {
		if !strings.HasPrefix(page, "docs/") || page == "docs/README.md" {
			continue
		}
		index := filepath.Join(filepath.Dir(page), "README.md")
		if index == page || texts[index] == "" {
			index = "docs/README.md"
		}
		link := strings.TrimPrefix(page, filepath.Dir(index)+"/")
		assert.True(t, strings.Contains(texts[index], "]("+link+")"), "add %s to %s", page, index)
	}
}

// TestPagesNamedInCodeExist: messages and comments send their readers to real pages.
func TestPagesNamedInCodeExist(t *testing.T) {
	for _, file := range goFiles(t) {
		b, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, page := range regexp.MustCompile(`docs/[a-z0-9/-]+\.md`).FindAllString(string(b), -1) {
			assert.FileExists(t, page, "%s names it", file)
		}
	}
}

// TestClientPagesShowTheirTests: the tests on the clients' pages are the ones that CI runs.
func TestClientPagesShowTheirTests(t *testing.T) {
	for page, file := range map[string]string{"clients/python/README.md": "clients/python/tests/test_example.py", "clients/node/README.md": "clients/node/test/example.test.ts"} {
		test, err := os.ReadFile(file)
		require.NoError(t, err)
		assert.True(t, strings.Contains(documents(t)[page], string(test)), "copy %s into %s", file, page)
	}
}

// TestLinksLeadSomewhere: every relative link of a document names a file, and
// every anchor a heading of it.
func TestLinksLeadSomewhere(t *testing.T) {
	texts := documents(t)
	anchors := func(text string) (out []string) {
		for _, m := range regexp.MustCompile(`(?m)^#+ (.*)$`).FindAllStringSubmatch(text, -1) {
			a := regexp.MustCompile(`[^a-z0-9 _-]`).ReplaceAllString(strings.ToLower(m[1]), "")
			out = append(out, strings.ReplaceAll(a, " ", "-"))
		}
		return out
	}
	for name, text := range texts {
		text = regexp.MustCompile("(?s)```.*?```").ReplaceAllString(text, "")
		for _, m := range regexp.MustCompile(`\]\(([^)#:]*)(?:#([^)]*))?\)`).FindAllStringSubmatch(text, -1) {
			target := name
			if m[1] != "" {
				target = filepath.Join(filepath.Dir(name), m[1])
				_, err := os.Stat(target)
				assert.NoError(t, err, "%s links to %s", name, m[1])
			}
			if m[2] != "" {
				assert.Contains(t, anchors(texts[target]), m[2], "%s links to %s", name, target)
			}
		}
		for _, m := range regexp.MustCompile("`((?:[a-z]+/)+[a-z_]+\\.(?:go|sql|md))`").FindAllStringSubmatch(text, -1) {
			_, err := os.Stat(m[1])
			assert.NoError(t, err, "%s names %s", name, m[1])
		}
	}
}

// TestVariablesAreConfiguration: an environment variable that a document tells
// people to set is in docs/reference/settings.md.
func TestVariablesAreConfiguration(t *testing.T) {
	texts := documents(t)
	for name, text := range texts {
		for _, variable := range regexp.MustCompile(`\bOUTLOG_[A-Z_]*[A-Z]\b`).FindAllString(text, -1) {
			if !strings.HasPrefix(variable, "OUTLOG_TEST_") && variable != "OUTLOG_URL" && variable != "OUTLOG_PARENT" { // Only the clients read these.
				assert.True(t, strings.Contains(texts["docs/reference/settings.md"], "| `"+variable+"` |"), "%s names %s, which docs/reference/settings.md lacks", name, variable)
			}
		}
	}
}

// TestLimitsInManual compares the table of limits with the constants.
func TestLimitsInManual(t *testing.T) {
	for row, limit := range map[string]string{
		"maximum payload size of an event, with its headers": kib(outbox.MaxEventBytes),
		"headers, as JSON": kib(outbox.MaxHeaderBytes),
		"aggregate id":     fmt.Sprintf("%d bytes", outbox.MaxAggregateIDBytes),
		"aggregate type, event type, content type, header name": fmt.Sprintf("%d bytes", outbox.MaxNameBytes),
	} {
		require.Contains(t, documents(t)["docs/reference/guarantees.md"], fmt.Sprintf("| %s | %s |", row, limit))
	}
}

func kib(n int) string { return fmt.Sprintf("%d KiB", n>>10) }

// TestLogLinesAreLogged: the messages that the README of package health explains are those of
// the code, at their level.
func TestLogLinesAreLogged(t *testing.T) {
	logged := map[string]bool{}
	for _, file := range goFiles(t) {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		b, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, m := range regexp.MustCompile(`const (log\w+) = ("[^"]+")`).FindAllSubmatch(b, -1) {
			b = bytes.ReplaceAll(b, m[1], m[2])
		}
		for _, m := range regexp.MustCompile(`\.(Info|Warn|Error)\("([^"]+)"`).FindAllSubmatch(b, -1) {
			logged[strings.ToUpper(string(m[1]))+" `"+string(m[2])+"`"] = true
		}
		for _, m := range regexp.MustCompile(`\.Report\([^"]*"([^"]+)",\s*"([^"]+)"`).FindAllSubmatch(b, -1) {
			logged["WARN `"+string(m[1])+"`"], logged["INFO `"+string(m[2])+"`"] = true, true
		}
	}
	explained := regexp.MustCompile("(?m)^\\| ((?:INFO|WARN|ERROR) `[^`]+`) \\|").FindAllStringSubmatch(documents(t)["internal/health/README.md"], -1)
	require.Greater(t, len(explained), 15)
	for _, m := range explained {
		assert.True(t, logged[m[1]], "the README of package health explains %s, which the code does not log", m[1])
	}
}

// TestStatesOfParkedEvents: the states that consumer/README.md lists are
// those that the schema allows.
func TestStatesOfParkedEvents(t *testing.T) {
	check := regexp.MustCompile(`outlog_parked_state CHECK \(state IN \(([^)]*)\)`).FindStringSubmatch(readSchemaFiles(t))
	require.NotNil(t, check)
	allowed := strings.Split(strings.ReplaceAll(check[1], "'", ""), ", ")
	_, table, ok := strings.Cut(documents(t)["consumer/README.md"], "| state | meaning |\n|---|---|\n")
	require.True(t, ok)
	table, _, _ = strings.Cut(table, "\n\n")
	var listed []string
	for line := range strings.Lines(table) {
		listed = append(listed, strings.Trim(strings.Split(line, "|")[1], " `"))
	}
	require.ElementsMatch(t, allowed, listed)
}
