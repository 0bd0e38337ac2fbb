package command_test

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/command"
	"outlog/consumer"
	"outlog/event"
	"outlog/internal/run/child"
	"outlog/internal/run/intake"
	"outlog/node"
	"outlog/store"
)

// dirVariable makes the test binary act as a program that carries the commands.
const dirVariable = "COMMAND_TEST_DIR"

func TestMain(m *testing.M) {
	if dir, isProgram := os.LookupEnv(dirVariable); isProgram {
		command.Main(dir, os.Args[1:])
	}
	os.Exit(m.Run())
}

type result struct {
	status int
	output string // stdout and stderr
}

// carried runs a command line in a program whose node has the Dir or DB dir.
func carried(t *testing.T, dir string, args ...string) result {
	t.Helper()
	self, err := os.Executable()
	require.NoError(t, err)

	cmd := exec.CommandContext(t.Context(), self, args...)
	cmd.Dir = t.TempDir()
	cmd.Env = append(os.Environ(), dirVariable+"="+dir)
	output, err := cmd.CombinedOutput()
	if !errors.As(err, new(*exec.ExitError)) {
		require.NoError(t, err)
	}
	return result{cmd.ProcessState.ExitCode(), string(output)}
}

var placed = event.Define[string]("order", "OrderPlaced")

// runWithDeadLetter runs a node until its consumer "mail" has given up on one event.
func runWithDeadLetter(t *testing.T, opts node.Options) *node.Node {
	t.Helper()
	ctx := t.Context()
	n, err := node.Open(ctx, opts)
	require.NoError(t, err)
	t.Cleanup(func() { _ = n.Close() })

	refuse := func(context.Context, consumer.Event[string]) error {
		return consumer.Permanent(errors.New("no such mailbox"))
	}
	require.NoError(t, n.Handle(consumer.Options{Name: "mail", Start: consumer.Beginning, Routes: []consumer.Route{placed.Do(refuse)}}))
	require.NoError(t, n.Start(ctx))
	require.NoError(t, n.Update(ctx, func(tx *store.Tx) error {
		_, err := n.Append(ctx, tx, placed.Event("17", "tea"))
		return err
	}))
	require.NoError(t, n.Drain(ctx))
	return n
}

func TestCommandsWorkOnTheProgramsLog(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	cases := map[string]node.Options{
		"Dir": {Dir: filepath.Join(root, "my data")},
		"DB":  {DB: filepath.Join(root, "shop.db")},
	}

	for name, opts := range cases {
		t.Run(name, func(t *testing.T) {
			dir := opts.Dir + opts.DB
			n := runWithDeadLetter(t, opts)

			whileRunning := carried(t, dir, "deliveries", "--state", "dead")
			require.Zero(t, whileRunning.status, whileRunning.output)
			require.Contains(t, whileRunning.output, "no such mailbox")
			require.NoError(t, n.Close())

			advice := carried(t, dir, "status").output
			require.Contains(t, advice, "`outlog retry --target mail`", "the wrapper supplies --dir")

			backup := filepath.Join(t.TempDir(), "backup")
			require.Contains(t, carried(t, dir, "backup", backup).output, "stop this program, and run `outlog restore ")
			for _, args := range [][]string{{"verify"}, {"retry", "--target", "mail"}} {
				whileStopped := carried(t, dir, args...)
				require.Zero(t, whileStopped.status, whileStopped.output)
			}

			require.NotContains(t, carried(t, dir, "deliveries", "--state", "dead").output, "order/17")
			require.Contains(t, carried(t, dir, "deliveries", "--state", "dead", "--dir", backup).output, "order/17")

			require.NoError(t, os.RemoveAll(dir))
			restored := carried(t, dir, "restore", backup, "--yes")
			require.Zero(t, restored.status, restored.output)
			require.Contains(t, carried(t, dir, "deliveries", "--state", "dead").output, "order/17")
		})
	}
}

func TestMissingLogIsNotCreated(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")

	got := carried(t, dir, "status")

	require.Equal(t, 1, got.status)
	require.Contains(t, got.output, "the program creates one at its first start")
	require.NoDirExists(t, dir)
}

var standaloneCommands = []string{
	"run", "serve", "demo", "torture", "bench", "completion",
	"init", "reload", "secret", "config", "intake", "tenants", "capture", "trim", "clear",
}

func TestStandaloneCommandsAreRefused(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")

	for _, name := range standaloneCommands {
		for _, args := range [][]string{{name}, {"--", name}, {"help", name}} {
			got := carried(t, dir, args...)
			require.Equal(t, 2, got.status, got.output)
			require.Contains(t, got.output, "this program does not have the command "+name)
		}
	}
	require.NoDirExists(t, dir)

	keeper := carried(t, dir, child.KeeperArg, "--", "true")
	require.Equal(t, 2, keeper.status, "the hidden command that starts an application is missing too")
}

// The program lacks the code that reads an application's files, so its answers about such a log would be incomplete.
func TestLogOfOutlogRunIsRefused(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	database := node.DatabasePath(dir)
	db, err := store.Open(t.Context(), store.Options{Path: database, Migrations: []store.Migrations{intake.Migrations}})
	require.NoError(t, err)
	require.NoError(t, db.Close())

	for _, args := range [][]string{
		{"status"}, {"doctor"}, {"verify"}, {"recover"}, {"retry", "--all"}, {"prune", "--through", "1"},
		{"reconcile"}, {"send-test", "notify"},
		{"backup", filepath.Join(t.TempDir(), "backup")},
		{"restore", database, "--dir", t.TempDir(), "--yes"},
	} {
		got := carried(t, dir, args...)

		require.Equal(t, 1, got.status, got.output)
		require.Contains(t, got.output, "it belongs to outlog run, and not to a Go program; use the separate outlog binary")
		require.NotContains(t, got.output, "damaged")
	}
	require.NoDirExists(t, filepath.Join(dir, "jetstream"))

	require.NoError(t, runWithDeadLetter(t, node.Options{Dir: dir}).Close())
	for _, args := range [][]string{{"status"}, {"verify"}, {"pause", "mail"}, {"backup", filepath.Join(t.TempDir(), "backup")}} {
		got := carried(t, dir, args...)
		require.Zero(t, got.status, "the program has taken the log over: %s", got.output)
	}
	require.Contains(t, carried(t, dir, "doctor").output, "mail")
}

func TestProgramExaminesItsOwnLog(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	require.NoError(t, runWithDeadLetter(t, node.Options{Dir: dir, Synchronous: "NORMAL"}).Close())

	doctor := carried(t, dir, "doctor").output
	require.Contains(t, doctor, "synchronous normal", "the options come from the last start")
	require.Contains(t, doctor, "`outlog retry --target mail`")

	require.Equal(t, result{0, "The log is sound, so it stays as it is.\n"}, carried(t, dir, "recover"))
	require.Contains(t, carried(t, dir, "send-test", "notify").output, "it is not running; start it")
	require.Contains(t, carried(t, dir, "check").output, "only a command.Program can rehearse its start")
}

func TestHelpListsOnlyWhatItCanRun(t *testing.T) {
	t.Parallel()
	pages := t.TempDir()
	short := carried(t, "data", "--help").output
	all := carried(t, "data", "help", "--all").output
	require.Zero(t, carried(t, "data", "man", pages).status)

	for _, name := range standaloneCommands {
		require.NotRegexp(t, regexp.MustCompile(`(?m)(^  |outlog )`+name+`[^\w-]`), short+all)
		require.NoFileExists(t, filepath.Join(pages, "outlog-"+name+".1"))
	}
	for _, name := range []string{"status", "backup", "verify", "retry"} {
		require.Contains(t, short, "\n  "+name+" ")
	}
	require.Less(t, strings.Count(short, "\n"), 25, "it fits a screen")
}

func TestVersionIsOutlogs(t *testing.T) {
	t.Parallel()
	var versions struct{ Version string }

	require.NoError(t, json.Unmarshal([]byte(carried(t, "", "version", "--json").output), &versions))

	require.Regexp(t, `^v0\.\d+\.`, versions.Version)
}
