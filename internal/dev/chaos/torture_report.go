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
type tortureDocument struct {
	OK     bool           `json:"ok"`
	Seed   uint64         `json:"seed"`
	Events int            `json:"events"` // events in the log
	Faults map[string]int `json:"faults"` // injected faults, by kind
	violations
	Orders     int       `json:"orders"`      // accepted orders that no restore has removed
	Cancelled  int       `json:"cancelled"`   // cancelled orders among Orders
	RolledBack int       `json:"rolled_back"` // accepted events that a restore has removed
	RSSMaxMB   int64     `json:"rss_max_mb"`  // the service's peak memory, or 0 if it is unknown
	Recovery   recovered `json:"recovery_ms"`
	Reasons    []string  `json:"reasons,omitempty"` // why the test failed

	left []string // the faults that this system cannot inject, each with the reason
}

// recoveryStats summarizes the milliseconds from the end of a fault to the next accepted order.
type recovered struct {
	P50 int64 `json:"p50"`
	Max int64 `json:"max"`
}

func spread(ds []time.Duration) recovered {
	if len(ds) == 0 {
		return recovered{}
	}
	sorted := slices.Sorted(slices.Values(ds))
	return recovered{P50: sorted[len(sorted)/2].Milliseconds(), Max: sorted[len(sorted)-1].Milliseconds()}
}

// addFailure adds err to Reasons, unless it is nil.
func (d *tortureDocument) failed(err error) {
	if err != nil {
		d.Reasons = append(d.Reasons, err.Error())
	}
}

func (d *tortureDocument) Kept() bool { return d.OK }

func (d *tortureDocument) Print(w io.Writer, kept string) error {
	t := terminal.NewTable(w)
	fmt.Fprintf(t, "orders\t%d accepted from %d clients, %d of them cancelled\n", d.Orders, clients, d.Cancelled)
	fmt.Fprintf(t, "events\t%d in the log, %d more undone by older copies of it\n", d.Events, d.RolledBack)

	for _, k := range faultKinds {
		fmt.Fprintf(t, "%s\t%d\t(%s)\n", strings.ReplaceAll(k.name, "_", " "), d.Faults[k.name], k.what)
	}
	for _, l := range d.left {
		fmt.Fprintf(t, "left out\t%s\n", l)
	}

	fmt.Fprintf(t, "recovery\torders accepted again after %d ms (median), %d ms (longest)\n",
		d.Recovery.P50, d.Recovery.Max)
	if d.RSSMaxMB > 0 {
		fmt.Fprintf(t, "memory\t%d MiB at most\n", d.RSSMaxMB)
	}

	d.violations.print(t)
	for _, r := range d.Reasons {
		fmt.Fprintf(t, "FAILED\t%s\n", strings.ReplaceAll(r, "\n", "\n\t"))
	}
	if kept != "" {
		fmt.Fprintf(t, "directory\t%s (what was done: %s)\n", kept, tortureLog)
	}
	if err := t.Flush(); err != nil {
		return err
	}

	verdict := "Every promise was kept."
	if !d.OK {
		verdict = fmt.Sprintf("Something is broken. The same faults again: outlog torture --seed %d", d.Seed)
	}
	_, err := fmt.Fprintf(w, "\n%s\n", verdict)
	return err
}
