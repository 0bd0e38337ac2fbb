package health

import (
	"slices"
	"strings"
)

// summarizeProblems returns a headline for the reasons that need attention, or HealthyHeadline if
// there are none. It contains no numbers or times, so the same problem always has the same summary.
func summary(list []Reason) string {
	// These collect the names of the affected stages, for one sentence each.
	var stalled, unread, refused, uncaptured, failing, behind, unproven, dead, silent []string
	var others []string

	for _, r := range Urgent(list) {
		kind, name := SplitStage(r.Component)
		isConsumer := kind == ConsumerStage
		isStorage := kind == DatabaseStage || kind == DiskStage
		blocksWrites := isStorage && r.NotReady && r.Symptom != WAL && r.Symptom != Damaged

		switch {
		case r.Symptom == Replaced:
			return r.Symptom + "."
		case blocksWrites:
			return "New events cannot be stored. Stored events are safe."
		case isConsumer && r.NotReady:
			stalled = append(stalled, name)
		case RowsShutOut.Is(r):
			refused = append(refused, name)
		case kind == SourceStage && r.NotReady:
			unread = append(unread, name)
		case kind == TableStage && r.Symptom == Uncaptured:
			uncaptured = append(uncaptured, name)
		case isConsumer && r.Symptom == Retried:
			failing = append(failing, name)
		case isConsumer && r.Symptom == Behind:
			behind = append(behind, name)
		case isConsumer && r.Symptom == Unproven:
			unproven = append(unproven, name)
		case isConsumer && r.Symptom == Dead:
			dead = append(dead, name)
		case isConsumer && r.Symptom == TargetSilent.symptom:
			silent = append(silent, name)
		case r.Symptom == Unproven:
			others = append(others, notRecoveredYet)
		case r.Symptom == Apart && r.Lasting:
			// Events were lost in the past. The symptom would wrongly say that none arrive now.
			others = append(others, "Events of a site may be missing at headquarters.")
		default:
			others = append(others, r.Symptom+".")
		}
	}

	slices.Sort(others)
	return sentences(
		about("Events cannot be read from ", unread, "."),
		about("All new rows of ", refused, " are refused."),
		about("Changes of ", uncaptured, " are not captured."),
		about("Deliveries to ", stalled, " are stalled."),
		about("Some deliveries to ", failing, " keep failing."),
		about("Deliveries to ", behind, " are late."),
		about("Deliveries to ", unproven, " have not recovered yet."),
		about("There are dead events for ", dead, "."),
		about("No events are coming for ", silent, "."),
		strings.Join(slices.Compact(others), " "))
}

const notRecoveredYet = "Earlier trouble may not be over."

// Headline says in a few sentences what needs attention. If nothing does, it summarizes the most
// important notes, such as a paused target or an offline site. Without such notes it returns
// HealthyHeadline.
func Headline(list []Reason) string {
	if LevelOf(list) != OK {
		return summary(list)
	}

	var paused, failing, unproven, leftOver []string
	var offline, others string
	for _, r := range list {
		name, isConsumer := ConsumerOf(r.Component)
		switch {
		case isConsumer && Of(list, name).State == Paused:
			paused = append(paused, name)
		case isConsumer && r.Symptom == Unproven:
			unproven = append(unproven, name)
		case isConsumer && r.Symptom == Retried:
			failing = append(failing, name)
		case isConsumer && r.Symptom == Pruning:
			leftOver = append(leftOver, name)
		case r.Symptom == Unproven:
			others = notRecoveredYet
		case r.Symptom == Slow:
			others = Slow + "."
		case SiteOffline.Is(r):
			offline = "This site is offline, so events for headquarters wait in its log."
		}
	}

	return sentences(
		about("Deliveries to ", paused, " are paused."),
		about("Deliveries to ", unproven, " have not recovered yet."),
		about("Some deliveries to ", failing, " have failed."),
		about("Events for ", leftOver, " are kept, but no longer sent."),
		offline,
		others)
}

// joinHeadline joins the parts that are not empty. If all are empty, it returns HealthyHeadline.
func sentences(parts ...string) string {
	parts = slices.DeleteFunc(parts, func(s string) bool { return s == "" })
	if len(parts) == 0 {
		return Well
	}
	return strings.Join(parts, " ")
}

// about returns a sentence that lists names in alphabetical order, or "" if there are none.
func about(before string, names []string, after string) string {
	slices.Sort(names)
	names = slices.Compact(names)

	switch len(names) {
	case 0:
		return ""
	case 1:
		return before + names[0] + after
	default:
		last := len(names) - 1
		return before + strings.Join(names[:last], ", ") + " and " + names[last] + after
	}
}

// ShortenConsumerPrefix shortens a text that begins with the component of a target or consumer, so
// that only the name remains, and only once. "consumer crm: crm is paused" becomes "crm is paused".
// Any other text is returned unchanged.
func ByName(component, text string) string {
	name, ok := ConsumerOf(component)
	detail, begins := strings.CutPrefix(text, component+": ")
	switch {
	case !ok || !begins:
		return text
	case strings.HasPrefix(detail, name+" "):
		return detail
	}
	return name + ": " + detail
}
