package main

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/tools/txtar"
)

const checkout = "../../../.."

// upgradeStep is a change that CHANGELOG.md asks of a recorded program.
type upgradeStep struct{ file, before, after string }

var upgradeSteps = []upgradeStep{}

// TestDocumentedProgramsStillWork builds the example programs of the latest release with today's packages, and runs
// its Example functions and the tests of its manual.
func TestDocumentedProgramsStillWork(t *testing.T) {
	archive, err := txtar.ParseFile("../testdata/69062f7e/programs.txtar")
	require.NoError(t, err)
	applyUpgradeSteps(t, archive)
	dir := newModule(t, archive)

	runGo(t, dir, "build", "./...")
	output := runGo(t, dir, "test", "-vet=off", "-count=1", "-timeout=5m", "-v", "./...")

	require.Greater(t, strings.Count(output, "--- PASS: Example"), 30)
}

func applyUpgradeSteps(t *testing.T, archive *txtar.Archive) {
	files := map[string]*txtar.File{}
	for i, file := range archive.Files {
		files[file.Name] = &archive.Files[i]
	}

	for _, step := range upgradeSteps {
		file := files[step.file]
		require.Contains(t, string(file.Data), step.before, step.file)
		file.Data = bytes.ReplaceAll(file.Data, []byte(step.before), []byte(step.after))
	}
}

// newModule writes an archive into a module that requires today's outlog, and returns its directory.
func newModule(t *testing.T, archive *txtar.Archive) string {
	dir := t.TempDir()
	files, err := txtar.FS(archive)
	require.NoError(t, err)
	require.NoError(t, os.CopyFS(dir, files))

	root, err := filepath.Abs(checkout)
	require.NoError(t, err)
	read := func(name string) []byte {
		text, err := os.ReadFile(filepath.Join(root, name))
		require.NoError(t, err)
		return text
	}
	require.NoError(t, os.WriteFile(filepath.Join(dir, "go.mod"), read("go.mod"), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "go.sum"), append(read("go.sum"), read("watermill/go.sum")...), 0o600))

	runGo(t, dir, "mod", "edit", "-module", recordedModule,
		"-require", "outlog@v0.0.0", "-replace", "outlog="+root,
		"-require", "outlog/watermill@v0.0.0", "-replace", "outlog/watermill="+filepath.Join(root, "watermill"))
	runGo(t, dir, "list", "-mod=mod", "-test", "-deps", "./...") // It adds the missing requirements.
	return dir
}

func runGo(t *testing.T, dir string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", args...)
	cmd.Dir = dir

	output, err := cmd.CombinedOutput()
	require.NoError(t, err, "go %s:\n%s", strings.Join(args, " "), output)
	return string(output)
}
