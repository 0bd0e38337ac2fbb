// Package command is the kind of target that runs a program for each event.
package command

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/observe"
	"outlog/internal/base/platform"
	"outlog/internal/deliver/kind"
	"outlog/internal/engine/dispatch"
)

// Command runs a program for each event, without a shell. The document is its standard input.
type Command struct {
	// Args has the program and its arguments.
	Args []string
	// Dir is the working directory. A relative program path is resolved against it.
	Dir string
	// Env has variables of the form NAME=value, which are added to outlog's own environment.
	Env []string
}

// exitLater is the exit status that reports an outage: EX_TEMPFAIL of sysexits.h.
const exitLater = 75

const (
	// outputTime limits the wait for output after the program has ended, because one of its
	// children may keep the pipe open.
	outputTime = time.Second
	// stopTime is how long a command has between SIGTERM and SIGKILL.
	stopTime = 3 * time.Second
)

// Describe implements kind.Target. It leaves out the arguments, which may hold secrets.
func (c *Command) Describe(string) kind.Description {
	path, err := c.program()
	if err != nil && len(c.Args) > 0 {
		path = c.Args[0]
	}
	return kind.Description{Kind: "command", Host: path, Text: "command " + path}
}

// Check implements kind.Target.
func (c *Command) Check() error {
	_, err := c.program()
	return err
}

// Open implements kind.Target.
func (c *Command) Open(kind.Env) (kind.Sender, error) {
	path, err := c.program()
	if err != nil {
		return nil, err
	}
	return &program{path: path, args: c.Args[1:], dir: c.Dir, env: append(os.Environ(), c.Env...)}, nil
}

// program returns the absolute path of the program. A name with a slash is relative to Dir,
// and any other name is looked up in PATH.
func (c *Command) program() (string, error) {
	if len(c.Args) == 0 || c.Args[0] == "" {
		return "", kind.Wrong("command", "the program is missing")
	}

	name := c.Args[0]
	localPath := name
	if !filepath.IsAbs(name) {
		localPath = platform.Absolute(platform.FromDir(c.Dir, name))
	}
	searchesPATH := filepath.Base(name) == name
	if !searchesPATH {
		name = localPath
	}

	path, err := exec.LookPath(name)
	if err != nil && !errors.Is(err, exec.ErrDot) {
		return "", explainLookupError(err, name, localPath, searchesPATH)
	}
	if runtime.GOOS == "windows" && !isWindowsExecutable(path) {
		return "", kind.Wrong("command",
			"Windows cannot start %s; put its interpreter first, as in [python, script.py]", path)
	}
	return filepath.Abs(path)
}

func isWindowsExecutable(path string) bool {
	return slices.Contains([]string{".exe", ".com", ".cmd", ".bat"}, strings.ToLower(filepath.Ext(path)))
}

// explainLookupError turns an error of exec.LookPath into advice for the likely mistake.
// localPath is the program's name resolved against the working directory.
func explainLookupError(err error, name, localPath string, searchedPATH bool) error {
	if lookupErr, ok := errors.AsType[*exec.Error](err); ok {
		err = lookupErr.Err
	}

	info, statErr := os.Stat(localPath)
	existsLocally := statErr == nil
	switch {
	case existsLocally && searchedPATH:
		return kind.Wrong("command", "%s is not in PATH; write ./%[1]s for the file next to the configuration", name)
	case existsLocally && !info.IsDir():
		return kind.Wrong("command", "%s may not be executed: %s", name,
			platform.ByShell("`chmod +x` it", "put its interpreter first, as in [python, script.py]"))
	case strings.Contains(filepath.Base(name), " "):
		return kind.Wrong("command", "%s: %v; separate program and arguments with commas", name, err)
	}
	return kind.Wrong("command", "%s: %v", name, err)
}

// sender runs the program of a Command.
type program struct {
	path, dir string
	args, env []string
}

// Close implements kind.Sender.
func (*program) Close() {}

// Send implements kind.Sender. When ctx ends, the program and its children are stopped, and the
// attempt fails whatever the exit status: a script's trap may exit with 0.
func (p *program) Send(ctx context.Context, e kind.Event) dispatch.Result {
	var output headAndTail
	cmd := exec.Command(p.path, p.args...)
	cmd.Dir = p.dir
	cmd.Env = slices.Concat(p.env, []string{"EVENT_ID=" + e.ID, "EVENT_TYPE=" + e.Type})
	if parent := observe.Traceparent(ctx); parent != "" {
		cmd.Env = append(cmd.Env, "TRACEPARENT="+parent)
	}

	if !e.IsText {
		e.Body = slices.Concat(e.Body, []byte("\n"))
	}
	cmd.Stdin = bytes.NewReader(e.Body)
	cmd.Stdout = &output
	cmd.Stderr = &output
	cmd.WaitDelay = outputTime

	stopped, err := runProcess(ctx, cmd)
	r := dispatch.Result{Response: output.String()}
	switch state := cmd.ProcessState; {
	case state == nil:
		r.Verdict, r.Status = dispatch.Outage, fmt.Sprint("cannot start: ", err)
	case stopped:
		r.Status = fmt.Sprint("stopped by outlog: ", context.Cause(ctx))
	case state.Success():
		r.Verdict, r.Status = dispatch.Delivered, state.String()
	case state.ExitCode() == exitLater:
		r.Verdict = dispatch.Outage
		r.Code = exitLater
		r.Status = state.String() + ": try later"
	default:
		r.Code = max(state.ExitCode(), 0) // ExitCode is -1 after a signal.
		r.Status = state.String()
	}
	return r
}

// headTailBuffer keeps the first and the last bytes that are written to it, up to a total of
// kind.MaxResponseBytes.
type headAndTail struct{ first, last []byte }

func (b *headAndTail) Write(p []byte) (int, error) {
	const half = kind.ReadBytes / 2
	n := min(len(p), half-len(b.first))
	b.first = append(b.first, p[:n]...)

	b.last = append(b.last, p[n:]...)
	if extra := len(b.last) - half; extra > 0 {
		b.last = b.last[extra:]
	}
	return len(p), nil
}

func (b *headAndTail) String() string { return string(b.first) + string(b.last) }
