package crontab

import (
	"encoding/json/v2"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

var (
	cronDaemon   = flag.String("cron", "", "Debian's cron daemon, for TestLikeDebiansCron")
	outlogBinary = flag.String("outlog", "", "the outlog binary, for TestLikeDebiansCron")
)

// recorder saves what it was started with in a folder that its first argument names.
const recorder = `#!/bin/sh
mkdir "FOLDER/records/$1.part" || exit
printf '%s\0' "$@" > "FOLDER/records/$1.part/arguments"
pwd -P > "FOLDER/records/$1.part/directory"
cat > "FOLDER/records/$1.part/input"
cat /proc/$$/environ > "FOLDER/records/$1.part/variables"
mv -T "FOLDER/records/$1.part" "FOLDER/records/$1"
`

// privateCron runs the daemon in a mount namespace, where it sees neither the machine's crontabs nor its variables.
const privateCron = `
mount -t tmpfs tmpfs /run
mount --bind spool /var/spool
mount --bind cron.d /etc/cron.d
for file in /etc/crontab /etc/environment /etc/default/locale; do
  if [ -e $file ]; then mount --bind empty $file; fi
done
exec env -i "$0" -f`

// record is what the recorder has got from one job.
type record struct {
	Arguments, Variables []string
	Directory, Input     string
}

// TestLikeDebiansCron runs the same crontabs in the real daemon, and converted in outlog. It takes up to a minute,
// because cron starts jobs only at a full one.
func TestLikeDebiansCron(t *testing.T) {
	if *cronDaemon == "" {
		testkit.RunsElsewhere(t, "run `.ci/full cron`")
	}
	dir := testkit.RealTempDir(t)
	fill := strings.NewReplacer("RECORD", filepath.Join(dir, "record"), "FOLDER", dir).Replace
	userTab := readFile(t, "testdata/user.crontab") + randomJobs(rand.New(rand.NewPCG(testkit.Seed(t), 0)))
	systemTab := readFile(t, "testdata/system.crontab")
	jobCount := strings.Count(strings.Join(strings.Fields(userTab+systemTab), " "), "* * * * * ")
	writeFile(t, filepath.Join(dir, "record"), fill(recorder), 0o700)

	runInCron(t, dir, fill(userTab), fill(systemTab), jobCount)
	want := takeRecords(t, dir)
	runInOutlog(t, fill(userTab))
	runInOutlog(t, fill(systemTab), "--user", "root")
	got := takeRecords(t, dir)

	require.Len(t, got, jobCount)
	for name := range want {
		assert.Equal(t, want[name], got[name], name)
	}
	t.Logf("%d jobs were compared", len(want))
}

// randomJobs returns jobs whose arguments and input mix the characters that cron, YAML, jq or a shell interprets.
func randomJobs(random *rand.Rand) (lines string) {
	const count = 40
	text := func(pieces ...string) (joined string) {
		for range random.IntN(12) {
			joined += pieces[random.IntN(len(pieces))]
		}
		return joined
	}

	for i := range count {
		argument := text(`\%`, `\\`, `\a`, "a", " ", "\t", `"`, "${A}", ": ", " #", "é", "\u00a0", "«")
		input := text("%", `\`, `\`, "a", " ", "\t", `"`, "'", "(", "${A}", " #", "\u2028", "\x1b")
		lines += fmt.Sprintf("* * * * * RECORD random-%d '%s'%%%s\n", i, argument, input)
	}
	return lines
}

// runInCron runs the daemon until each job has left its record.
func runInCron(t *testing.T, dir, userTab, systemTab string, jobCount int) {
	writeFile(t, filepath.Join(dir, "spool/cron/crontabs/root"), userTab, 0o600)
	writeFile(t, filepath.Join(dir, "cron.d/system"), systemTab, 0o600)
	writeFile(t, filepath.Join(dir, "empty"), "", 0o600)
	require.NoError(t, os.Mkdir(filepath.Join(dir, "records"), 0o700))

	daemon := exec.Command("unshare", "--mount", "--net", "sh", "-ec", privateCron, *cronDaemon)
	daemon.Dir = dir
	daemon.Stderr = os.Stderr
	require.NoError(t, daemon.Start())
	defer func() {
		_ = daemon.Process.Kill()
		_ = daemon.Wait()
	}()

	require.EventuallyWithT(t, func(t *assert.CollectT) {
		records, _ := filepath.Glob(filepath.Join(dir, "records", "*")) // The pattern is valid.
		require.Len(t, slices.DeleteFunc(records, func(path string) bool { return filepath.Ext(path) == ".part" }), jobCount)
	}, testkit.Limit, 100*time.Millisecond)
}

// runInOutlog converts a crontab, and runs each of its schedules once. outlog has no variables that it could pass on.
func runInOutlog(t *testing.T, crontab string, flags ...string) {
	dir := t.TempDir()
	outlog := func(input string, args ...string) []byte {
		var stderr strings.Builder
		cmd := exec.CommandContext(testkit.Limited(t), *outlogBinary, args...)
		cmd.Dir = dir
		cmd.Env = []string{}
		cmd.Stdin = strings.NewReader(input)
		cmd.Stderr = &stderr

		output, err := cmd.Output()
		require.NoError(t, err, "%v\n%s\n%s", args, output, &stderr)
		return output
	}

	schedules := outlog(crontab, append([]string{"init", "--crontab"}, flags...)...)
	writeFile(t, filepath.Join(dir, "outlog.yaml"), "dir: data\n"+string(schedules), 0o600)
	var report struct {
		Schedules map[string]any `json:"schedules"`
	}
	require.NoError(t, json.Unmarshal(outlog("", "check", "--json"), &report))

	outlog("", "run", "--once")
	for name := range report.Schedules {
		outlog("", "run-now", name)
	}
	outlog("", "run", "--once")
}

// takeRecords returns the records by name, and deletes them.
func takeRecords(t *testing.T, dir string) map[string]record {
	paths, _ := filepath.Glob(filepath.Join(dir, "records", "*")) // The pattern is valid.
	records := map[string]record{}
	for _, path := range paths {
		read := func(name string) string { return readFile(t, filepath.Join(path, name)) }
		variables := slices.DeleteFunc(strings.Split(read("variables"), "\x00"), func(entry string) bool {
			return strings.HasPrefix(entry, "EVENT_ID=") || strings.HasPrefix(entry, "EVENT_TYPE=")
		})
		slices.Sort(variables)

		if filepath.Ext(path) != ".part" { // A job may have run again at a full minute.
			records[filepath.Base(path)] = record{
				Arguments: strings.Split(read("arguments"), "\x00"),
				Variables: variables,
				Directory: read("directory"),
				Input:     read("input"),
			}
		}
		require.NoError(t, os.RemoveAll(path))
	}
	return records
}

func readFile(t *testing.T, path string) string {
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(text)
}

func writeFile(t *testing.T, path, text string, mode os.FileMode) {
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
	require.NoError(t, os.WriteFile(path, []byte(text), mode))
}
