package cli

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"outlog/internal/admin"
	"outlog/internal/deliver/document"
	"outlog/internal/engine/parked"
)

func printEvent(t io.Writer, e *document.Event) {
	fmt.Fprintf(t, "event\t%s at position %d\n", printable(e.EventID), e.Position)
	fmt.Fprintf(t, "type\t%s, schema version %d\n", printable(e.Type), e.SchemaVersion)
	fmt.Fprintf(t, "aggregate\t%s/%s at version %d\n", printable(e.AggregateType), printable(e.AggregateID), e.AggregateVersion)
	for _, name := range slices.Sorted(maps.Keys(e.Headers)) {
		fmt.Fprintf(t, "header\t%s: %s\n", printable(name), printable(e.Headers[name]))
	}
	fmt.Fprintf(t, "payload\t%s\n", payloadText(&e.Body))
}

func payloadText(b *document.Body) string {
	return printable(strings.TrimSpace(cmp.Or(string(b.Payload), string(b.PayloadBase64)))) // the second is not JSON: often that is why the event is dead
}

// printDetails prints where an attempt went, the corrected payload of a retry, and the stack of a panic.
func printDetails(t io.Writer, a *admin.Attempt) {
	if a.Request != "" {
		fmt.Fprintf(t, "\t    %s\n", printable(a.Request))
	}
	if a.Corrected != nil {
		fmt.Fprintf(t, "\t  with the corrected payload %s\n", payloadText(a.Corrected))
	}
	for line := range strings.Lines(a.Stack) {
		fmt.Fprintf(t, "\t    %s\n", printable(strings.ReplaceAll(strings.TrimRight(line, "\n"), "\t", "    ")))
	}
}

// attemptText describes an entry of an event's history on one line, with the whole response.
func attemptText(a *admin.Attempt) string {
	text, said := fmt.Sprintf("%s %d", a.Outcome, a.Attempt), strings.Join(strings.Fields(a.Error), " ")
	switch reason, undone := strings.CutPrefix(said, parked.WasDiscarded); {
	case a.Outcome == "reset" && undone:
		text, said = "discarded", reason+" (undone later)"
	case a.Outcome == "postponed":
		text = "failed (not counted)"
	case a.Outcome == "resent", a.Attempt == 0:
		text = a.Outcome
	}
	if a.Milliseconds > 0 {
		text += " after " + ageText(time.Duration(a.Milliseconds*float64(time.Millisecond)))
	}
	if a.User != "" {
		text += " by " + printable(a.User)
	}
	return strings.TrimSuffix(text+": "+printable(admin.WithStatus(a.Status, said)), ": ")
}
