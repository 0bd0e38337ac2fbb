package cli

import (
	"fmt"
	"io"
	"strings"

	"outlog/internal/base/human"
	"outlog/internal/health"
)

// printTenants writes the broken tenants of each consumer, and those with the largest backlogs.
func (d *statusDocument) printTenants(w io.Writer) error {
	var lines []string
	for _, c := range d.Consumers {
		if c.Tenants == nil {
			continue
		}

		var broken, backlogs []string
		for _, t := range c.Tenants.Broken {
			broken = append(broken, human.Printable(t.Name)+" for "+human.Duration(max(d.At.Sub(t.FailingSince), 0)))
		}
		if unnamed := c.Tenants.UnnamedBroken(); unnamed > 0 {
			broken = append(broken, "and "+human.Count(int64(unnamed), "other", "others"))
		}
		for _, t := range c.Tenants.Backlogs {
			backlogs = append(backlogs, human.Printable(t.Name)+" ("+health.FormatCount(t.Events)+")")
		}

		if len(broken) > 0 {
			lines = append(lines, human.Printable(c.Name)+": broken tenants: "+strings.Join(broken, ", "))
		}
		if len(backlogs) > 0 {
			lines = append(lines, human.Printable(c.Name)+": tenants with the largest backlogs: "+strings.Join(backlogs, ", "))
		}
	}
	if len(lines) == 0 {
		return nil
	}

	hint := WithDirFlag("`outlog deliveries --tenant NAME --state waiting` lists a tenant's events", d.hintDir)
	_, err := fmt.Fprintf(w, "\n%s\n%s\n", strings.Join(lines, "\n"), hint)
	return err
}
