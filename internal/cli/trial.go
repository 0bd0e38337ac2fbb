package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"outlog/internal/dev/chaos"
)

// chaosTest has what demo and torture share. Both inject faults into a service in a directory
// of its own, and then check every guarantee.
type trialRun struct {
	jsonFlag
	name string
	how  string // The flags with which the user can repeat this run.
	dir  string // If it is empty, a temporary directory is used.
	run  func(ctx context.Context, dir string, bar io.Writer) (chaos.Result, error)
}

// runAndReport runs the test and prints its result. After a failure it keeps a temporary
// directory for inspection.
func (t trialRun) report(ctx context.Context, out output) error {
	dir, temporary, err := newDataDir(t.name, t.dir)
	if err != nil {
		return err
	}

	fmt.Fprintf(out.Err, "outlog %s: %s, directory %s\n", t.name, t.how, dir)
	v, err := t.run(ctx, dir, out.Err)
	hasPassed := err == nil && v.Kept()
	wasInterrupted := ctx.Err() != nil

	kept := dir
	if temporary && (hasPassed || wasInterrupted) {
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
		people = out.Err // Explain the failure without disturbing the JSON.
	}
	if err = v.Print(people, kept); err != nil {
		return err
	}
	if !v.Kept() {
		return errReported
	}
	return nil
}
