package standalone

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"outlog/internal/cli"
	"outlog/internal/cli/terminal"
)

// chaosTest injects faults into a service in dir, and then checks every guarantee. It draws its
// progress on bar.
type chaosTest func(ctx context.Context, dir string, bar io.Writer) (chaosResult, error)

// chaosResult is the outcome of a chaosTest, and the document of --json.
type chaosResult interface {
	Passed() bool
	// Print explains the outcome. keptDir is "" if the directory was removed.
	Print(w io.Writer, keptDir string) error
}

// chaosRun has what demo and torture share.
type chaosRun struct {
	cli.JSONFlag
	name       string
	reproFlags string // The flags with which the user can repeat this run.
	dir        string // If it is empty, a temporary directory is used.
	test       chaosTest
}

// runAndReport runs the test and prints its result. After a failure it keeps a temporary
// directory for inspection.
func (t chaosRun) runAndReport(ctx context.Context, out cli.Output) error {
	dir, isTemporary, err := cli.CreateEmptyDir(t.name, t.dir)
	if err != nil {
		return err
	}

	fmt.Fprintf(out.Err, "outlog %s: %s, directory %s\n", t.name, t.reproFlags, dir)
	result, err := t.test(ctx, dir, out.Err)
	hasPassed := err == nil && result.Passed()
	wasInterrupted := ctx.Err() != nil

	keptDir := dir
	if isTemporary && (hasPassed || wasInterrupted) {
		err = errors.Join(err, os.RemoveAll(dir))
		keptDir = ""
	}
	if err != nil {
		return err
	}

	textOut := out.Out
	if t.JSON {
		if err := terminal.WriteJSON(out.Out, result); err != nil {
			return err
		}
		if result.Passed() {
			return nil
		}
		textOut = out.Err // Explain the failure without disturbing the JSON.
	}
	if err = result.Print(textOut, keptDir); err != nil {
		return err
	}
	if !result.Passed() {
		return cli.ErrReported
	}
	return nil
}
