package repo

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"outlog/internal/dev/testkit"

	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "write generated files instead of comparing them")

// targets are the systems that the binary is built for: some link modules that
// others do not.
var targets = []string{"linux/amd64", "linux/386", "linux/arm", "linux/arm64", "darwin/arm64", "windows/amd64"}

// noticeFile is what a module names the texts that a copy of it must carry.
var noticeFile = regexp.MustCompile(`^(?i)(licen[cs]e|copying|notice|patents|copyright)([-.][\w.-]+)?$`)

// TestNoticesOfWhatIsLinked: THIRD_PARTY.txt, which goes with each binary, has the
// licence and notices of every module in it.
func TestNoticesOfWhatIsLinked(t *testing.T) {
	if !*update {
		testkit.OnlyWhole(t)
	}

	texts := map[string][]string{} // text → the modules that have it
	modules := linkedModules(t)
	for _, module := range slices.Sorted(maps.Keys(modules)) {
		found := notices(t, modules[module])
		require.NotEmpty(t, found, "%s has no licence", module)
		for _, text := range found {
			texts[text] = append(texts[text], module)
		}
	}
	var b strings.Builder
	b.WriteString("The outlog binary contains Go's standard library and the modules named below,\neach under the licence that follows it.\n")
	for _, text := range slices.SortedFunc(maps.Keys(texts), func(a, b string) int { return cmp.Or(slices.Compare(texts[a], texts[b]), cmp.Compare(a, b)) }) {
		fmt.Fprintf(&b, "\n%s\n%s\n\n%s\n", strings.Repeat("=", 80), strings.Join(texts[text], "\n"), text)
	}
	if *update {
		require.NoError(t, os.WriteFile("THIRD_PARTY.txt", []byte(b.String()), 0o644))
	}
	committed, err := os.ReadFile("THIRD_PARTY.txt")
	require.NoError(t, err)
	require.True(t, b.String() == string(committed), "what is linked has changed: run `go test -run TestNotices ./internal/dev/repo -update`")
}

// linkedModules maps each module in the binary to the directories of its packages there,
// and the standard library to Go's own.
func linkedModules(t *testing.T) map[string]map[string]bool {
	t.Helper()
	goroot, err := exec.CommandContext(t.Context(), "go", "env", "GOROOT").Output()
	require.NoError(t, err)
	modules := map[string]map[string]bool{"Go's standard library": {strings.TrimSpace(string(goroot)): true}}
	for _, target := range targets {
		goos, goarch, _ := strings.Cut(target, "/")
		cmd := exec.CommandContext(t.Context(), "go", "list", "-deps", "-json=Dir,Module", ".")
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS="+goos, "GOARCH="+goarch)
		out, err := cmd.Output()
		require.NoError(t, err)
		for dec := json.NewDecoder(bytes.NewReader(out)); ; {
			var p struct {
				Dir    string
				Module *struct {
					Path, Dir string
					Main      bool
				}
			}
			err := dec.Decode(&p)
			if errors.Is(err, io.EOF) {
				break
			}
			require.NoError(t, err)
			if p.Module == nil || p.Module.Main {
				continue
			}
			if modules[p.Module.Path] == nil {
				modules[p.Module.Path] = map[string]bool{}
			}
			for dir := p.Dir; len(dir) >= len(p.Module.Dir); dir = filepath.Dir(dir) {
				modules[p.Module.Path][dir] = true
			}
		}
	}
	return modules
}

// notices returns the different texts in the directories.
func notices(t *testing.T, dirs map[string]bool) (texts []string) {
	t.Helper()
	for _, dir := range slices.Sorted(maps.Keys(dirs)) {
		entries, err := os.ReadDir(dir)
		require.NoError(t, err)
		for _, e := range entries {
			if !e.Type().IsRegular() || !noticeFile.MatchString(e.Name()) || strings.HasSuffix(e.Name(), ".go") {
				continue
			}
			b, err := os.ReadFile(filepath.Join(dir, e.Name()))
			require.NoError(t, err)
			text := strings.TrimSpace(strings.ReplaceAll(string(b), "\r\n", "\n"))
			if !slices.Contains(texts, text) {
				texts = append(texts, text)
			}
		}
	}
	return texts
}
