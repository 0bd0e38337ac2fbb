package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"

	"outlog/internal/base/human"
	"outlog/internal/cli/terminal"
	"outlog/internal/health"
)

type historyCmd struct {
	DataDir
	JSONFlag
	Limit int `default:"100" placeholder:"N" help:"Number of latest entries to show, or 0 for all (${default})."`
}

// Validate refuses invalid history flags.
func (c *historyCmd) Validate() error {
	if c.Limit < 0 {
		return errors.New("--limit must not be negative")
	}
	return nil
}

// Run prints the latest incidents, starts, stops and actions of operators.
func (c *historyCmd) Run(ctx context.Context, out Output) error {
	db, err := c.Log().OpenReader(ctx)
	if err != nil {
		return err
	}
	defer db.Close()

	limit := cmp.Or(c.Limit, math.MaxInt32-1)
	list, err := health.ReadHistory(ctx, db, 0, limit+1) // One extra row shows whether the list is truncated.
	if err != nil {
		return err
	}
	if len(list) > limit {
		list = list[1:]
		defer out.Note(c.HintDir(), "there are older entries; --limit 0 shows all")
	}
	return writeList(out.Out, c.JSON, list, printHistory)
}

func printHistory(w io.Writer, list []health.HistoryEntry) error {
	t := terminal.NewList(w)
	fmt.Fprintln(t, "AT\tWHAT\tTARGET\tUSER\tDETAIL\tEVENT")
	for _, entry := range list {
		entry.Kind = strings.ReplaceAll(displayAction(entry.Kind), "_", " ")
		if entry.Incident != nil {
			entry.Detail = health.ShortenConsumerPrefix(entry.Incident.Component, entry.Detail)
		}
		if entry.IsCorrection {
			entry.Detail = strings.TrimSuffix("with a corrected payload: "+entry.Detail, ": ")
		}
		if entry.Events > 0 {
			entry.Kind += fmt.Sprint(" ", entry.Events)
		}

		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%s\n", formatTime(entry.At), entry.Kind,
			cmp.Or(human.Printable(entry.Consumer), "-"),
			cmp.Or(human.Printable(entry.Actor()), "-"),
			cmp.Or(truncateCell(w, entry.Detail), "-"),
			cmp.Or(human.Printable(entry.EventID), "-"))
	}
	return t.Flush()
}
