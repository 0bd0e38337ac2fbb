package admin

import (
	"slices"
	"strings"

	"outlog/internal/health"
)

// Well is the summary of a log without problems.
const Well = "Events move."

// Summary says what works and what does not, in two sentences at most. The status page begins
// with it, and notifications carry it. It has no numbers or times, so the same trouble always
// has the same summary. Warnings change nothing.
func Summary(list []health.Reason) string {
	var consumers, sources []string
	var stream, dead bool
	other := ""
	for _, r := range list {
		kind, name, _ := strings.Cut(r.Component, " ")
		switch {
		case r.Severity != health.Problem:
		case r.NotReady && r.Symptom != health.WAL && (kind == "database" || kind == "disk"):
			return "Nothing can be stored now. What was stored is safe."
		case r.Symptom == health.Dead:
			dead = true
		case r.NotReady && kind == "consumer":
			consumers = append(consumers, name)
		case r.NotReady && kind == "source":
			sources = append(sources, name)
		case r.NotReady && slices.Contains([]string{"relay", "mirror", "broker", "stream"}, kind):
			stream = true
		default:
			other = "Events move, but there is a problem: " + strings.ToLower(r.Symptom[:1]) + r.Symptom[1:] + "."
		}
	}
	var stuck []string
	if len(sources) > 0 {
		stuck = append(stuck, "none come in from "+names(sources))
	}
	if stream {
		stuck = append(stuck, "readers of the stream wait")
	}
	if len(consumers) > 0 {
		stuck = append(stuck, names(consumers)+" cannot go on")
	}
	text := Well
	switch {
	case len(stuck) > 0:
		text = "Events are stored, but " + strings.Join(stuck, ", and ") + "."
	case other != "":
		text = other
	}
	if dead {
		text += " Dead letters wait for you."
	}
	return text
}

// names joins names as a sentence does.
func names(list []string) string {
	slices.Sort(list)
	list = slices.Compact(list)
	if last := len(list) - 1; last > 0 {
		return strings.Join(list[:last], ", ") + " and " + list[last]
	}
	return list[0]
}
