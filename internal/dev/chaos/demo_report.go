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
type demoReport struct {
	OK     bool `json:"ok"`
	Orders int  `json:"orders"` // accepted orders
	Events int  `json:"events"` // events in the log
	Kills  int  `json:"kills"`
	violations
	Recovery  []int64                     `json:"recovery_ms"` // the time from each kill until the server was ready
	Consumers map[string]consumerProgress `json:"consumers"`

	cancelled int
	checks    []store.Result
	stopErr   error // nil if the final shutdown was clean
}

func (r *demoReport) Passed() bool { return r.OK }

func (r *demoReport) Print(w io.Writer, keptDir string) error {
	table := terminal.NewTable(w)
	fmt.Fprintf(table, "orders\t%d accepted from %d clients, %d of them cancelled\n",
		r.Orders, min(clientCount, r.Orders), r.cancelled)
	fmt.Fprintf(table, "events\t%d in the log\n", r.Events)
	if r.Kills > 0 {
		fmt.Fprintf(table, "kills\t%d with SIGKILL under load, ready again after %s ms\n", r.Kills, joinInts(r.Recovery))
	}
	for _, name := range Consumers {
		fmt.Fprintf(table, "%s\t%d events applied\n", name, r.Consumers[name].Applied)
	}

	r.violations.print(table)
	printFailedChecks(table, r.checks)
	if r.stopErr != nil {
		fmt.Fprintf(table, "stop\tFAILED\t%v\n", r.stopErr)
	}
	if keptDir != "" {
		fmt.Fprintf(table, "directory\t%s\n", keptDir)
	}
	if err := table.Flush(); err != nil {
		return err
	}

	verdict := "Every promise was kept."
	if !r.OK {
		verdict = "A promise was broken."
	}
	_, err := fmt.Fprintf(w, "\n%s\n", verdict)
	return err
}

func joinInts(numbers []int64) string {
	texts := make([]string, len(numbers))
	for i, n := range numbers {
		texts[i] = strconv.FormatInt(n, 10)
	}
	return strings.Join(texts, ", ")
}

// print writes one table row for each guarantee.
func (v violations) print(table io.Writer) {
	rows := []struct {
		name        string
		count       int
		description string
	}{
		{"lost", v.Lost, "accepted, and not applied by a consumer or not published"},
		{"duplicated", v.Duplicated, "applied or published more than once"},
		{"out of order", v.OutOfOrder, "version k+1 before k"},
		{"ghosts", v.Ghosts, "applied or published, and not in the log"},
	}

	for _, row := range rows {
		verdict := "none"
		if row.count > 0 {
			verdict = fmt.Sprintf("%d BROKEN", row.count)
		}
		fmt.Fprintf(table, "%s\t%s\t(%s)\n", row.name, verdict, row.description)
	}
}

// printFailedChecks writes a row per check that failed.
func printFailedChecks(table io.Writer, checks []store.Result) {
	for _, c := range checks {
		if !c.OK {
			fmt.Fprintf(table, "verify\tFAILED\t%s: %s\n", c.Name, human.Printable(c.Detail))
		}
	}
}
