package cli

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/human"
	"outlog/internal/cli/terminal"
)

// This file prints the lines of status that only a log of `outlog run` has.

// PrintCaptured writes a line for each table.
func PrintCaptured(w io.Writer, tables []capturestate.Table, isRunning bool, now time.Time) error {
	t := terminal.NewList(w)
	fmt.Fprintln(t, "TABLE\tSTATE\tROWS\tLAST SCAN\tNOTE")
	for _, table := range tables {
		state := table.Label(isRunning)
		needsAttention := state == string(capturestate.NeedsAccept) || state == string(capturestate.Failing)
		lastScan := "-"
		if table.ScannedAt != nil {
			lastScan = human.Duration(max(0, now.Sub(*table.ScannedAt))) + " ago"
		}

		fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s%s\n",
			human.Printable(table.Name), state, human.Number(table.Rows), lastScan,
			human.Printable(table.Note()), AlarmIf(needsAttention))
	}
	return t.Flush()
}

// printTenantCounts writes the line of status that says how many tenants have each state.
func printTenantCounts(t io.Writer, counts map[string]int64, dir string) {
	var parts []string
	for _, state := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, human.Number(counts[state])+" "+state)
	}
	if len(parts) > 0 {
		fmt.Fprintf(t, "tenants\t%s; %s\n", strings.Join(parts, ", "), WithDirFlag("`outlog tenants` lists them", dir))
	}
}
