package repo

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"outlog/internal/dev/testkit"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"
)

// TestInstallAsGuideSays runs the guide's lines for other modules, word for word, in
// an empty one. Git finds this source tree at the address that stands for HOST.
func TestInstallAsGuideSays(t *testing.T) {
	testkit.OnlyWhole(t)
	testkit.NeedsPrograms(t, "git", "sh")
	t.Parallel()
	lines := regexp.MustCompile(`(?m)^go (?:mod edit|get) .*$`).FindAllString(documents(t)["docs/go/quickstart.md"], -1)
	require.Len(t, lines, 2)
	// A host of its own for each run, because all runs share the module cache.
	host := strings.ToLower(ulid.Make().String()) + ".example.com"
	module := t.TempDir()
	env := append(os.Environ(), "GOWORK=off", "GOPRIVATE="+host, "GOFLAGS="+os.Getenv("GOFLAGS")+" -modcacherw", "GIT_CONFIG_COUNT=1",
		"GIT_CONFIG_KEY_0=url.file://"+serveSource(t)+"/.insteadOf", "GIT_CONFIG_VALUE_0=https://"+host+"/you/")
	removeFromModuleCache(t, host)
	run := func(line string) string {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", line)
		cmd.Dir, cmd.Env = module, env
		var stderr bytes.Buffer
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		require.NoError(t, err, "%s: %s", line, stderr.String())
		return string(out)
	}
	run("go mod init example.com/shop")
	run(strings.ReplaceAll(lines[0], "HOST", host+"/you"))
	for _, name := range []string{"main.go", "00001_shop.sql"} {
		text, err := os.ReadFile("examples/quickstart/" + name)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(module, name), text, 0o600))
	}
	require.Contains(t, run("go run . 2>&1"), "its stock is reserved")
	for _, p := range listPackages(t) {
		if dir, _ := name(p.ImportPath); dir != "" && !strings.Contains(dir, "/") && dir != "examples" {
			run("go list -deps " + p.ImportPath) // fails if go.sum lacks an entry
		}
	}

	// `go tool` ignores the build flags in GOFLAGS, so it would compile SQLite and NATS a second time.
	// `go run` builds the same package from the same modules. `.ci/full install` sets no flags.
	demo := lines[1]
	if strings.Contains(os.Getenv("GOFLAGS"), "-trimpath") {
		demo = strings.Replace(demo, "go tool outlog ", "go run outlog ", 1)
	}
	require.Contains(t, run(demo), "Every promise was kept.")
	require.Contains(t, strings.Fields(run("go list tool")), "outlog")
}

// serveSource returns a directory with a git repository "outlog" whose branch main
// is this source tree, changes that are not committed included.
func serveSource(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	for _, args := range [][]string{
		{"init", "--quiet", "--bare", "--initial-branch=main"},
		{"--work-tree=.", "add", "--all", "."},
		{"-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false", "--work-tree=.", "commit", "--quiet", "--message=source"},
	} {
		out, err := exec.CommandContext(t.Context(), "git", append([]string{"--git-dir=" + filepath.Join(dir, "outlog.git")}, args...)...).CombinedOutput()
		require.NoError(t, err, "git %v: %s", args, out)
	}
	return dir
}

// removeFromModuleCache removes what the test adds to it for a host, at its end.
func removeFromModuleCache(t *testing.T, host string) {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "go", "env", "GOMODCACHE").Output()
	require.NoError(t, err)
	cache := strings.TrimSpace(string(out))
	t.Cleanup(func() {
		require.NoError(t, os.RemoveAll(filepath.Join(cache, host)))
		require.NoError(t, os.RemoveAll(filepath.Join(cache, "cache", "download", host)))
		infos, err := filepath.Glob(filepath.Join(cache, "cache", "vcs", "*.info"))
		require.NoError(t, err)
		for _, info := range infos { // each names the address of the clone beside it
			if b, err := os.ReadFile(info); err == nil && bytes.Contains(b, []byte(host)) {
				clone := strings.TrimSuffix(info, ".info")
				require.NoError(t, os.RemoveAll(clone))
				require.NoError(t, os.RemoveAll(clone+".lock"))
				require.NoError(t, os.Remove(info))
			}
		}
	})
}
