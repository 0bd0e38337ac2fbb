package standalone

import (
	"errors"
	"fmt"
	"io"
	"os"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/cli"
	"outlog/internal/run/crontab"
)

// maxCrontabBytes is the size limit of outlog.yaml too.
const maxCrontabBytes = 1 << 20

// printSchedules converts the crontab on stdin. If it leaves out a line, it prints the others, and fails.
func printSchedules(user string, out cli.Output) error {
	text, err := io.ReadAll(io.LimitReader(platform.TextReader(os.Stdin), maxCrontabBytes+1))
	if err != nil {
		return fmt.Errorf("read the crontab: %w", err)
	}
	if len(text) > maxCrontabBytes {
		return errors.New("the input is larger than 1 MiB; check that it is a crontab")
	}

	result := crontab.Convert(string(text), crontab.FindOwner(user))
	if _, err := io.WriteString(out.Out, result.YAML); err != nil {
		return err
	}
	for _, note := range result.Notes {
		fmt.Fprintln(out.Err, human.Printable(note))
	}

	if !result.IsComplete {
		return cli.ErrReported
	}
	return nil
}
