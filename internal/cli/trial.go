package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"outlog/internal/dev/chaos"
)

// trialRun is a command that tests a service in its own directory, and checks from
// outside that every promise was kept.
type trialRun struct {
	jsonFlag
	name string // of the command
	how  string // its flags, so that it can be repeated
	dir  string // the user's, "" for a temporary one
	run  func(ctx context.Context, dir string, bar io.Writer) (chaos.Result, error)
}

// report runs the trial and prints its verdict. A temporary directory is kept if
// a promise was broken.
func (t trialRun) report(ctx context.Context, out output) error {
	dir, temporary, err := newDataDir(t.name, t.dir)
	if err != nil {
		return err
	}
	fmt.Fprintf(out.Err, "outlog %s: %s, directory %s\n", t.name, t.how, dir)
	v, err := t.run(ctx, dir, out.Err)
	kept := dir
	if temporary && ((err == nil && v.Kept()) || ctx.Err() != nil) {
		err = errors.Join(err, os.RemoveAll(dir))
		kept = ""
	}
	if err != nil {
		return err
	}
	people := out.Out
	if t.JSON {
		if err := writeJSON(out.Out, v); err != nil {
			return err
		}
		if v.Kept() {
			return nil
		}
		people = out.Err // why it is not ok
	}
	if err = v.Print(people, kept); err != nil {
		return err
	}
	if !v.Kept() {
		return errReported
	}
	return nil
}
