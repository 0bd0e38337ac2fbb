package standalone_test

import (
	"bytes"
	"errors"
	"log"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
	_ "time/tzdata" // for machines without the zone of the scripts

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/standalone"
)

// A script writes `call outlog …` for a short command, which runs in the test's process. It needs `exec` for a
// command that runs in the background, reads its input, completes a line, or meets a lock of the script's own.
// It also needs `exec` for a command that opens a database just before a restore. The children that other scripts
// start share the test's descriptors for a moment, and a restore refuses a file that any process has open.

// ownProcess are the commands that always get a process: the services, those that start one, and restore.
var ownProcess = []string{"run", "serve", "demo", "torture", "bench", "test-requests", "restore"}

// surroundings guards the process's directory, environment and log, which a call borrows for its script.
var surroundings sync.Mutex

// The keys of a script's values.
const (
	variablesKey = "variables"
	testKey      = "test"
)

// runScripts runs the scripts of a folder in parallel, or a sample of them. No other test may run meanwhile.
func runScripts(t *testing.T, dir string, setup func(*testscript.Env) error) {
	dir, err := filepath.Abs(dir)
	require.NoError(t, err)
	scripts, err := filepath.Glob(filepath.Join(dir, "*.txtar"))
	require.NoError(t, err)
	variables := variablesOf(t, scripts)
	whole := testkit.Whole()
	testscript.Run(t, testscript.Params{
		Files:               testkit.Sample(scripts),
		RequireExplicitExec: true,
		RequireUniqueNames:  true,
		Setup: func(env *testscript.Env) error {
			env.Values[runningKey] = serversByDir{}
			env.Values[variablesKey] = variables
			env.Setenv("TZ", "Asia/Kolkata") // A local time in the output of a process then fails on any machine.
			env.Values[testKey] = env.T()
			return setup(env)
		},
		Condition: func(name string) (bool, error) {
			if name != "whole" {
				return false, errors.New("unknown condition " + name)
			}
			return whole, nil
		},
		Cmds: scriptCommands,
	})
}

// variablesOf returns the names of the variables that can differ between the test and one of its scripts.
func variablesOf(t *testing.T, scripts []string) []string {
	names := map[string]bool{"OUTLOG_LOG_FORMAT": true, "URL": true, "HUB": true, "PORT": true, "WORK": true, "SUDO_USER": true}
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "OUTLOG_") || strings.HasPrefix(name, "OTEL_") {
			names[name] = true
		}
	}
	for _, script := range scripts {
		text, err := os.ReadFile(script)
		require.NoError(t, err)
		for _, line := range regexp.MustCompile(`(?m)^env .*`).FindAllString(string(text), -1) {
			for _, assignment := range regexp.MustCompile(` (\w+)=`).FindAllStringSubmatch(line, -1) {
				names[assignment[1]] = true
			}
		}
	}
	return slices.Collect(maps.Keys(names))
}

// outcome is how a command has ended.
type outcome struct {
	status         int
	stdout, stderr string
}

// show hands the output to the script's next lines.
func (o outcome) show(ts *testscript.TestScript) {
	_, err := ts.Stdout().Write([]byte(o.stdout))
	ts.Check(err)
	_, err = ts.Stderr().Write([]byte(o.stderr))
	ts.Check(err)
}

// invoke runs a command line, in this process if it can.
func invoke(ts *testscript.TestScript, line []string) outcome {
	if len(line) > 1 && line[0] == "outlog" && !slices.Contains(ownProcess, line[1]) {
		return invokeHere(ts, line[1:])
	}
	var status int
	err := ts.Exec(line[0], line[1:]...)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		status = exit.ExitCode()
	} else {
		ts.Check(err)
	}
	return outcome{status, ts.ReadFile("stdout"), ts.ReadFile("stderr")}
}

// invokeHere runs outlog with the script's directory and variables.
func invokeHere(ts *testscript.TestScript, args []string) outcome {
	surroundings.Lock()
	defer surroundings.Unlock()
	home, err := os.Getwd()
	ts.Check(err)
	ts.Check(os.Chdir(ts.MkAbs(".")))
	defer func() { ts.Check(os.Chdir(home)) }()
	for _, name := range ts.Value(variablesKey).([]string) {
		defer setVariable(ts, name, os.Getenv(name))
		setVariable(ts, name, ts.Getenv(name))
	}
	var stdout, stderr bytes.Buffer
	log.SetOutput(&stderr) // of slog's default logger too
	defer log.SetOutput(os.Stderr)
	status := standalone.Main(args, &stdout, &stderr)
	return outcome{status, stdout.String(), stderr.String()}
}

func setVariable(ts *testscript.TestScript, name, value string) {
	if value == "" {
		ts.Check(os.Unsetenv(name))
		return
	}
	ts.Check(os.Setenv(name, value))
}

// ownEnvironment returns the test's environment, without what a call has borrowed.
func ownEnvironment() []string {
	surroundings.Lock()
	defer surroundings.Unlock()
	return os.Environ()
}

// scriptCall runs a command that must succeed, or after ! fail.
func scriptCall(ts *testscript.TestScript, neg bool, args []string) {
	requireArguments(ts, false, len(args) > 0, "call COMMAND [ARG...]")
	o := invoke(ts, args)
	o.show(ts)
	if failed := o.status != 0; failed != neg {
		ts.Fatalf("%s exits with status %d", args[0], o.status)
	}
}

// scriptExits runs a command that must end with this status.
func scriptExits(ts *testscript.TestScript, neg bool, args []string) {
	requireArguments(ts, neg, len(args) > 1, "exits STATUS COMMAND [ARG...]")
	o := invoke(ts, args[1:])
	o.show(ts)
	if strconv.Itoa(o.status) != args[0] {
		ts.Fatalf("%s exits with status %d, want %s", args[1], o.status, args[0])
	}
}

// scriptUntil repeats a command until its output matches. The command must succeed each time.
func scriptUntil(ts *testscript.TestScript, neg bool, args []string) {
	requireArguments(ts, neg, len(args) > 1, "until REGEXP COMMAND [ARG...]")
	want, err := regexp.Compile("(?m)" + args[0])
	ts.Check(err)
	began := time.Now()
	o := invoke(ts, args[1:])
	for o.status == 0 && !want.MatchString(o.stdout) && time.Since(began) < testkit.Limit {
		time.Sleep(min(time.Since(began), 300*time.Millisecond))
		o = invoke(ts, args[1:])
	}
	o.show(ts)
	if o.status != 0 || !want.MatchString(o.stdout) {
		ts.Fatalf("never printed %s; the last exit status was %d", args[0], o.status)
	}
}
