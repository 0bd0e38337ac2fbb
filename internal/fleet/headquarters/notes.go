package headquarters

import (
	"fmt"
	"slices"

	"outlog/internal/engine/health"
)

// Notes returns what an operator should know about a site beyond its state, one sentence each.
// The command and the console both show them. Parts of them come from the site, unescaped.
func (s *Site) Notes() (notes []string) {
	for i := range s.Logs {
		l := &s.Logs[i]
		if l.RefusedID != "" && l.MissingEvents == 0 && (s.copied || i == len(s.Logs)-1) {
			notes = append(notes, fmt.Sprintf("event %s is refused or cannot be sent, and its aggregate waits: %s", l.RefusedID, l.Refused))
		}
		if l.MissingEvents > l.dismissed {
			notes = append(notes, fmt.Sprintf("up to %s of log %s never reached headquarters", health.Count(l.MissingEvents-l.dismissed, "event", "events"), l.Name))
		}
		if l.renamedAt.Unix() > 0 {
			notes = append(notes, fmt.Sprintf("%s of log %s had the id of a different event, and got a new id", health.Count(l.Renamed, "event", "events"), l.Name))
		}
	}
	if s.copied {
		notes = append(notes, "two nodes run under this name; headquarters imports the events of both")
	}
	if s.swappedWith != "" {
		notes = append(notes, s.swapNote())
	}
	for _, p := range s.Problems {
		notes = append(notes, "the site reports: "+p.Text)
	}
	return notes
}

// Dismissible reports whether Dismiss would clear a warning about the site.
func (s *Site) Dismissible() bool {
	return s.MissingEvents > 0 || slices.ContainsFunc(s.Logs, func(l Log) bool { return l.renamedAt.Unix() > 0 })
}
