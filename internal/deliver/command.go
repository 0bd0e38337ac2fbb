package deliver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"time"

	"outlog/consumer"
	"outlog/internal/observe"
)

// Command runs a program for each event, without a shell. The document is its
// standard input.
type Command struct {
	Path string   // of the program
	Args []string // without the program
	Dir  string   // working directory
	Env  []string // as os.Environ has it
}

// exitLater is the exit status that asks for a later attempt, without counting this
// one: EX_TEMPFAIL of sysexits.h.
const exitLater = 75

// outputTime is how long output is waited for once the program has ended: something
// that it has started may keep it open.
const outputTime = time.Second

// Send runs the program once. When ctx ends, it is killed with all that it has
// started. Its error tells the consumer what to do:
//
//   - the program cannot be started, or ends with 75: an outage, which is not the
//     event's fault;
//   - any other status but 0, or a signal: the attempt has failed.
//
// The first line of an error never contains the program's output.
func (c Command) Send(ctx context.Context, e Event) error {
	var kept head
	cmd := exec.CommandContext(ctx, c.Path, c.Args...)
	cmd.Dir = c.Dir
	cmd.Env = append(c.Env[:len(c.Env):len(c.Env)], "EVENT_ID="+e.ID, "EVENT_TYPE="+e.Type)
	if parent := observe.Traceparent(ctx); parent != "" {
		cmd.Env = append(cmd.Env, "TRACEPARENT="+parent)
	}
	cmd.Stdin = bytes.NewReader(append(e.Body[:len(e.Body):len(e.Body)], '\n'))
	cmd.Stdout, cmd.Stderr = &kept, &kept
	cmd.WaitDelay = outputTime
	err := runTied(cmd)
	exit, ended := errors.AsType[*exec.ExitError](err)
	switch {
	case err == nil, errors.Is(err, exec.ErrWaitDelay): // the latter: status 0, and output still open
		return nil
	case ctx.Err() != nil:
		err = fmt.Errorf("killed after its time was over: %w", context.Cause(ctx))
	case !ended && cmd.Process == nil:
		return consumer.Outage(fmt.Errorf("cannot start: %w", err))
	case ended && exit.ExitCode() == exitLater:
		return consumer.Outage(kept.with(fmt.Errorf("exit status %d: try later", exitLater)))
	}
	return kept.with(err)
}

// head keeps the first bytes that are written to it.
type head struct{ text []byte }

func (h *head) Write(p []byte) (int, error) {
	h.text = append(h.text, p[:min(len(p), keptBytes-len(h.text))]...)
	return len(p), nil
}

// with puts the text below err.
func (h *head) with(err error) error {
	if len(h.text) == 0 {
		return err
	}
	return fmt.Errorf("%w\n%s", err, h.text)
}
