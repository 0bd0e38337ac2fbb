package chaos

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"outlog/internal/cli/terminal"
)

// tortureReport is the result of a Torture.
type tortureReport struct {
	OK     bool           `json:"ok"`
	Seed   uint64         `json:"seed"`
	Events int            `json:"events"` // events in the log
	Faults map[string]int `json:"faults"` // injected faults, by kind
	violations
	Orders     int           `json:"orders"`      // accepted orders that no restore has removed
	Cancelled  int           `json:"cancelled"`   // cancelled orders among Orders
	RolledBack int           `json:"rolled_back"` // accepted events that a restore has removed
	RSSMaxMB   int64         `json:"rss_max_mb"`  // the service's peak memory, or 0 if it is unknown
	Recovery   recoveryStats `json:"recovery_ms"`
	Reasons    []string      `json:"reasons,omitempty"` // why the test failed

	unsupported []string // the faults that this system cannot inject, each with the reason
}

// recoveryStats summarizes the milliseconds from the end of a fault to the next accepted order.
type recoveryStats struct {
	P50 int64 `json:"p50"`
	Max int64 `json:"max"`
}

func newRecoveryStats(durations []time.Duration) recoveryStats {
	if len(durations) == 0 {
		return recoveryStats{}
	}
	sorted := slices.Sorted(slices.Values(durations))
	return recoveryStats{P50: sorted[len(sorted)/2].Milliseconds(), Max: sorted[len(sorted)-1].Milliseconds()}
}

// addFailure adds err to Reasons, unless it is nil.
func (r *tortureReport) addFailure(err error) {
	if err != nil {
		r.Reasons = append(r.Reasons, err.Error())
	}
}

func (r *tortureReport) Passed() bool { return r.OK }

func (r *tortureReport) Print(w io.Writer, keptDir string) error {
	table := terminal.NewTable(w)
	fmt.Fprintf(table, "orders\t%d accepted from %d clients, %d of them cancelled\n", r.Orders, clientCount, r.Cancelled)
	fmt.Fprintf(table, "events\t%d in the log, %d more undone by older copies of it\n", r.Events, r.RolledBack)

	for _, kind := range faultKinds {
		fmt.Fprintf(table, "%s\t%d\t(%s)\n", strings.ReplaceAll(kind.name, "_", " "), r.Faults[kind.name], kind.description)
	}
	for _, fault := range r.unsupported {
		fmt.Fprintf(table, "left out\t%s\n", fault)
	}

	fmt.Fprintf(table, "recovery\torders accepted again after %d ms (median), %d ms (longest)\n",
		r.Recovery.P50, r.Recovery.Max)
	if r.RSSMaxMB > 0 {
		fmt.Fprintf(table, "memory\t%d MiB at most\n", r.RSSMaxMB)
	}

	r.violations.print(table)
	for _, reason := range r.Reasons {
		fmt.Fprintf(table, "FAILED\t%s\n", strings.ReplaceAll(reason, "\n", "\n\t"))
	}
	if keptDir != "" {
		fmt.Fprintf(table, "directory\t%s (what was done: %s)\n", keptDir, tortureLog)
	}
	if err := table.Flush(); err != nil {
		return err
	}

	verdict := "Every promise was kept."
	if !r.OK {
		verdict = fmt.Sprintf("Something is broken. The same faults again: outlog torture --seed %d", r.Seed)
	}
	_, err := fmt.Fprintf(w, "\n%s\n", verdict)
	return err
}
