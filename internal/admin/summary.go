package admin

import (
	"slices"
	"strings"

	"outlog/internal/upkeep/health"
)

// Well is the summary of a log in which nothing needs attention.
const Well = "Events are flowing."

// Summary returns a headline for the reasons that need attention, or Well if there are none.
// The status page begins with it, and notifications carry it. It has no numbers or times, so the
// same trouble always has the same summary.
func Summary(list []health.Reason) string {
	var stalled, unread, uncaptured, failing, behind, unproven, dead, others []string
	for _, r := range health.Urgent(list) {
		kind, name, _ := strings.Cut(r.Component, " ")
		switch {
		case r.Symptom == health.Replaced:
			return r.Symptom + "."
		case r.NotReady && r.Symptom != health.WAL && r.Symptom != health.Damaged && (kind == "database" || kind == "disk"):
			return "New events cannot be stored. Stored events are safe."
		case kind == "consumer" && r.NotReady:
			stalled = append(stalled, name)
		case kind == "source" && r.NotReady:
			unread = append(unread, name)
		case kind == "table" && r.Symptom == health.Uncaptured:
			uncaptured = append(uncaptured, name)
		case kind == "consumer" && r.Symptom == health.Retried:
			failing = append(failing, name)
		case kind == "consumer" && r.Symptom == health.Behind:
			behind = append(behind, name)
		case kind == "consumer" && r.Symptom == health.Unproven:
			unproven = append(unproven, name)
		case kind == "consumer" && r.Symptom == health.Dead:
			dead = append(dead, name)
		case r.Symptom == health.Apart && r.Lasting: // a past loss; new events may well arrive
			others = append(others, "Events of a site may be missing at headquarters.")
		default:
			others = append(others, r.Symptom+".")
		}
	}
	slices.Sort(others)
	return sentences(
		about("Events cannot be read from ", unread, "."),
		about("Changes of ", uncaptured, " are not captured."),
		about("Deliveries to ", stalled, " are stalled."),
		about("Some deliveries to ", failing, " keep failing."),
		about("Deliveries to ", behind, " are late."),
		about("Deliveries to ", unproven, " have not recovered yet."),
		about("There are dead events for ", dead, "."),
		strings.Join(slices.Compact(others), " "))
}

// Headline is Summary, but does not claim that events flow while a target is paused, failing or not recovered,
// or while a site is offline.
func Headline(list []health.Reason) string {
	if health.LevelOf(list) != health.OK {
		return Summary(list)
	}
	var paused, failing, unproven []string
	offline := ""
	for _, r := range list {
		name, isTarget := r.Key().Consumer()
		switch state := health.Of(list, name).State; {
		case isTarget && state == "paused":
			paused = append(paused, name)
		case r.Symptom == health.Unproven:
			unproven = append(unproven, name)
		case isTarget && r.Symptom == health.Retried:
			failing = append(failing, name)
		case r.Symptom == health.Apart && strings.HasPrefix(r.Detail, "not reached"):
			offline = "This site is offline, so events for headquarters wait in its log."
		}
	}
	return sentences(about("Deliveries to ", paused, " are paused."), about("Deliveries to ", unproven, " have not recovered yet."),
		about("Some deliveries to ", failing, " have failed."), offline)
}

// Headline also does not claim that events flow while `outlog run` has nowhere to send them.
func (s Status) Headline(list []health.Reason) string {
	summary := Headline(list)
	if summary == Well && s.Run && len(s.Consumers) == 0 && !s.Relay.Exists() && s.Upstream == nil {
		return "There is no target, so events are only kept."
	}
	return summary
}

// sentences joins the parts that are not empty, or returns Well if all are.
func sentences(parts ...string) string {
	if parts = slices.DeleteFunc(parts, func(s string) bool { return s == "" }); len(parts) == 0 {
		return Well
	}
	return strings.Join(parts, " ")
}

// about returns a sentence that lists names in alphabetical order, or "" if there are none.
func about(before string, names []string, after string) string {
	slices.Sort(names)
	names = slices.Compact(names)
	switch last := len(names) - 1; last {
	case -1:
		return ""
	case 0:
		return before + names[0] + after
	default:
		return before + strings.Join(names[:last], ", ") + " and " + names[last] + after
	}
}

// ByName returns a text that begins with its component, such as "consumer crm: crm is paused".
// A target or consumer is called by its name alone, and only once: "crm is paused".
func ByName(component, text string) string {
	name, ok := health.Key{Component: component}.Consumer()
	detail, begins := strings.CutPrefix(text, component+": ")
	switch {
	case !ok || !begins:
		return text
	case strings.HasPrefix(detail, name+" "):
		return detail
	}
	return name + ": " + detail
}
