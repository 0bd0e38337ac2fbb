package chaos

import (
	"fmt"
	"io"
	"strconv"
	"strings"

	"outlog/internal/base/human"
	"outlog/internal/cli/terminal"
	"outlog/store"
)

// demoReport is the result of a Demo.
type demoDocument struct {
	OK     bool `json:"ok"`
	Orders int  `json:"orders"` // accepted orders
	Events int  `json:"events"` // events in the log
	Kills  int  `json:"kills"`
	violations
	Recovery  []int64            `json:"recovery_ms"` // the time from each kill until the server was ready
	Consumers map[string]applied `json:"consumers"`

	cancelled int
	checks    []store.Result
	cleanStop error // nil if the final shutdown was clean
}

func (d *demoDocument) Kept() bool { return d.OK }

func (d *demoDocument) Print(w io.Writer, kept string) error {
	t := terminal.NewTable(w)
	fmt.Fprintf(t, "orders\t%d accepted from %d clients, %d of them cancelled\n",
		d.Orders, min(clients, d.Orders), d.cancelled)
	fmt.Fprintf(t, "events\t%d in the log\n", d.Events)
	if d.Kills > 0 {
		fmt.Fprintf(t, "kills\t%d with SIGKILL under load, ready again after %s ms\n", d.Kills, joinInts(d.Recovery))
	}
	for _, name := range Consumers {
		fmt.Fprintf(t, "%s\t%d events applied\n", name, d.Consumers[name].Applied)
	}

	d.violations.print(t)
	printFailed(t, d.checks)
	if d.cleanStop != nil {
		fmt.Fprintf(t, "stop\tFAILED\t%v\n", d.cleanStop)
	}
	if kept != "" {
		fmt.Fprintf(t, "directory\t%s\n", kept)
	}
	if err := t.Flush(); err != nil {
		return err
	}

	verdict := "Every promise was kept."
	if !d.OK {
		verdict = "A promise was broken."
	}
	_, err := fmt.Fprintf(w, "\n%s\n", verdict)
	return err
}

func joinInts(ns []int64) string {
	texts := make([]string, len(ns))
	for i, n := range ns {
		texts[i] = strconv.FormatInt(n, 10)
	}
	return strings.Join(texts, ", ")
}

// print writes one table row for each guarantee.
func (p violations) print(t io.Writer) {
	rows := []struct {
		name   string
		broken int
		what   string
	}{
		{"lost", p.Lost, "accepted, and not applied by a consumer or not published"},
		{"duplicated", p.Duplicated, "applied or published more than once"},
		{"out of order", p.OutOfOrder, "version k+1 before k"},
		{"ghosts", p.Ghosts, "applied or published, and not in the log"},
	}

	for _, row := range rows {
		verdict := "none"
		if row.broken > 0 {
			verdict = fmt.Sprintf("%d BROKEN", row.broken)
		}
		fmt.Fprintf(t, "%s\t%s\t(%s)\n", row.name, verdict, row.what)
	}
}

// printFailed writes a row per check that failed.
func printFailed(t io.Writer, checks []store.Result) {
	for _, c := range checks {
		if !c.OK {
			fmt.Fprintf(t, "verify\tFAILED\t%s: %s\n", c.Name, human.Printable(c.Detail))
		}
	}
}
